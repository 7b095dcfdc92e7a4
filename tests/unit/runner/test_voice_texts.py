"""What the agent and the sender are shown of a transcript, and the length of audio."""

import html
import io
import struct
import wave

import pytest

from corral.bridge.matrix.markdown import to_html
from corral.core.wire.attachments import Attachment
from corral.runner.voice import audio
from corral.runner.voice.voice_texts import (
    SHOWN_MAX_CHARS,
    Hearing,
    build_prompt,
    check_length,
    clean_transcript,
    format_heard,
)

NOTE = Attachment("base64", b"", "note.ogg", "audio/ogg")


def ogg_page(position, *packets, flags=0):
    header = struct.pack("<BqIIIB", flags, position, 7, 0, 0, len(packets))
    return b"OggS\0" + header + bytes(map(len, packets)) + b"".join(packets)


def opus(start_s):
    """Seven seconds, in packets of 100 ms. The last page has the flag 4."""
    headers = ogg_page(0, b"OpusHead" + bytes(11), flags=2) + ogg_page(0, b"OpusTags")
    return headers + ogg_page((start_s + 7) * 48_000, *[b"\xfb\x05" + bytes(99)] * 70, flags=4)


def wav(seconds):
    with wave.open(file := io.BytesIO(), "wb") as writer:
        writer.setparams((1, 1, 100, 0, "NONE", ""))
        writer.writeframes(bytes(100 * seconds))
    return file.getvalue()


@pytest.mark.parametrize("body", [opus(0), wav(7)], ids=["opus", "wav"])
def test_untyped_audio_is_recognised_and_measured(body):
    assert audio.is_audio(Attachment("base64", body))
    assert not audio.is_audio(Attachment("base64", body, "film", "video/ogg"))
    assert audio.read_duration_s(body) == 7
    for end in range(200):
        assert (audio.read_duration_s(body[:end]) or 0) <= 7


def streamed_wav(seconds):
    """A file that was written to a pipe states the largest size."""
    body = wav(seconds)
    return body[:40] + b"\xff" * 4 + body[44:]


@pytest.mark.parametrize("body", [opus(3600), streamed_wav(7)], ids=["offset", "streamed"])
def test_a_length_that_the_size_contradicts_is_unknown(body):
    assert audio.read_duration_s(body) is None
    assert check_length(Attachment("base64", body), 600) == ""


def test_audio_of_unknown_length_is_refused_if_its_size_exceeds_the_limit():
    problem = check_length(Attachment("base64", streamed_wav(700)), 600)
    assert problem.startswith("it is at least 700 s long, and audio_max_s is 600 s")


@pytest.mark.parametrize(
    "said", ["<b>x</b> &amp;", "[a](https://a.example)", "`a` ``b", "**a** $x$ \\", "@room | a"]
)
def test_markup_stays_text(said):
    shown = to_html(format_heard([Hearing(NOTE, said)]).decode() + "\n\n*reply*")
    assert shown == f"<p>Heard: <code>{html.escape(said)}</code></p>\n<p><em>reply</em></p>"


def test_a_transcript_is_one_printable_line():
    said = "\n a\r\n1. b\u2028\x1b[2J\u202e\0 می\u200cشود\n".encode()
    assert clean_transcript(said) == "a 1. b \ufffd[2J\ufffd می\u200cشود"


def test_only_the_sender_sees_long_transcripts_shortened():
    hearings = [Hearing(NOTE, "a" * 9000), Hearing(NOTE, "b" * 9000)]
    assert len(format_heard(hearings).decode()) < SHOWN_MAX_CHARS + 30
    assert build_prompt(b"", hearings).count(b"b" * 9000) == 1


def test_merged_messages_keep_their_order():
    hearings = [Hearing(NOTE, "/clear"), Hearing(NOTE, "three")]
    assert build_prompt(b"note.ogg\n\ntwo\n\nnote.ogg", hearings).decode().split("\n\n") == [
        "[Audio, automatically transcribed] /clear",
        "two",
        "[Audio, automatically transcribed] three",
    ]
