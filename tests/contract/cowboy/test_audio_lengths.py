"""The length of a file that ffmpeg wrote is the length that ffmpeg decodes, or unknown."""

import subprocess

import pytest

from corral.core.wire.attachments import Attachment
from corral.runner.voice import audio

BURSTS = "-f lavfi -i aevalsrc='random(0)*lt(mod(t,0.3),0.1)':d=5"  # Vorbis switches block sizes
FORMATS = {
    "opus": "-c:a libopus -f ogg",
    "vorbis": "-c:a libvorbis -f ogg",
    "flac": "-f flac",
    "wav": "-metadata title=data -f wav",
    "adpcm": "-c:a adpcm_ima_wav -f wav",
    "m4a": "-movflags faststart -f ipod",
}
GAP = "-af asetpts='PTS+gt(T,2)*900/TB'"


def ffmpeg(options, output="-", body=b""):
    command = ["ffmpeg", "-v", "quiet", "-y", *options.split(), output]
    written = subprocess.run(command, input=body, capture_output=True, check=True).stdout
    return written if output == "-" else output.read_bytes()


def decoded_s(body):
    return pytest.approx(len(ffmpeg("-i - -ac 1 -ar 8000 -f u8", body=body)) / 8000, abs=0.15)


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize("offset_s", [0, 0.5, 3600])
def test_a_start_offset_does_not_count(name, offset_s, tmp_path):
    body = ffmpeg(f"{BURSTS} -output_ts_offset {offset_s} {FORMATS[name]}", tmp_path / "a")
    assert audio.is_audio(Attachment("base64", body))
    assert audio.read_duration_s(body) == decoded_s(body)


@pytest.mark.parametrize("name", ["opus", "vorbis", "flac", "wav"])
def test_a_streamed_file_is_measured(name):
    body = ffmpeg(f"{BURSTS} {FORMATS[name]}")
    assert audio.read_duration_s(body) == decoded_s(body)


@pytest.mark.parametrize("name", ["opus", "vorbis"])
def test_chained_streams_add_up(name):
    body = b"".join(ffmpeg(f"{BURSTS} -t {length_s} {FORMATS[name]}") for length_s in (5, 2))
    assert audio.read_duration_s(body) == decoded_s(body)


@pytest.mark.parametrize("name", FORMATS)
def test_gaps_and_truncation_give_no_false_length(name, tmp_path):
    whole = ffmpeg(f"{BURSTS} {FORMATS[name]}", tmp_path / "a")
    with_gap = ffmpeg(f"{BURSTS} {GAP} {FORMATS[name]}", tmp_path / "a")
    for body in (whole[: len(whole) * 2 // 3], with_gap):
        length_s = audio.read_duration_s(body)
        assert length_s is None or length_s == decoded_s(body)


@pytest.mark.parametrize("options", ["-movflags empty_moov", "-frag_duration 1000000"])
def test_a_fragmented_mp4_has_no_known_length(options):
    assert audio.read_duration_s(ffmpeg(f"{BURSTS} {options} -f mp4")) is None
