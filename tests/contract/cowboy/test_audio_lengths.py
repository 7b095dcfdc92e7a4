"""Audio that ffmpeg wrote is refused if it is too long, and never for a false length."""

import subprocess

import pytest

from corral.core.wire.attachments import Attachment
from corral.runner.voice import audio
from corral.runner.voice.voice_texts import check_length

NOISE = "-f lavfi -i anoisesrc=duration=5"
SILENCE = "-f lavfi -i anullsrc=r=8000:cl=mono -t 100"
FORMATS = {
    "opus": "-c:a libopus -f ogg",
    "vorbis": "-c:a libvorbis -f ogg",
    "flac": "-f flac",
    "wav": "-metadata title=data -f wav",
    "adpcm": "-c:a adpcm_ima_wav -f wav",
    "m4a": "-movflags faststart -f ipod",
    "mp3": "-f mp3",
}


def ffmpeg(options, output="-", body=b""):
    command = ["ffmpeg", "-v", "quiet", "-y", *options.split(), output]
    written = subprocess.run(command, input=body, capture_output=True, check=True).stdout
    return written if output == "-" else output.read_bytes()


def check(body, max_s):
    return check_length(Attachment("base64", body), max_s)


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize(("source", "length_s"), [(NOISE, 5), (SILENCE, 100)])
def test_a_file_is_measured(name, source, length_s, tmp_path):
    body = ffmpeg(f"{source} {FORMATS[name]}", tmp_path / "a")
    assert audio.is_audio(Attachment("base64", body)) == (name != "mp3")
    assert audio.read_duration_s(body) == pytest.approx(length_s, abs=0.3)


@pytest.mark.parametrize("name", FORMATS)
def test_a_start_offset_does_not_count(name, tmp_path):
    assert check(ffmpeg(f"{NOISE} -output_ts_offset 3600 {FORMATS[name]}", tmp_path / "a"), 5) == ""


@pytest.mark.parametrize("name", ["opus", "vorbis", "flac", "wav", "adpcm", "mp3"])
def test_the_limit_holds_for_a_streamed_file(name):
    body = ffmpeg(f"{NOISE} {FORMATS[name]}")
    assert check(body, 5) == ""
    assert "audio_max_s is 3 s" in check(body, 3)


@pytest.mark.parametrize("options", ["-f adts", "-f webm", "-movflags empty_moov -f mp4"])
def test_other_formats_have_no_known_length(options):
    body = ffmpeg(f"{NOISE} {options}")
    assert (audio.read_duration_s(body), check(body, 5)) == (None, "")
