"""Speak with espeak-ng, and install the transcriber that the manual describes."""

import os
import re
import shlex
import subprocess
from pathlib import Path

from tests.harness import conda
from tests.lint.repository import ROOT
from tests.vm.cache import locked


def speak(text):
    """Return the text as Ogg Opus."""
    wave = subprocess.check_output(["espeak-ng", "-v", "en-us", "-s", "140", "--stdout", text])
    encode = ["ffmpeg", "-v", "error", "-i", "-", "-c:a", "libopus", "-f", "ogg", "-"]
    return subprocess.check_output(encode, input=wave)


def weights():
    file = conda.TOOLS / "whisper-tiny.bin"
    with locked(file.with_suffix(".lock")):
        if not file.exists():
            subprocess.run([ROOT / "corral", "setup", "--env", "gguf"], check=True)
            converter = Path(__file__).with_name("speech_model_file.py")
            partial = file.with_suffix(".part")
            subprocess.run([f"{conda.VENV}-gguf/bin/python", "-I", converter, partial], check=True)
            partial.replace(file)
    return file


def install_transcriber(folder):
    """Return the command, and the PATH that it needs."""
    whisper = conda.install("whisper.cpp", "1.8.3", "whisper-cli")
    page = (ROOT / "docs/how-to/voice-notes.md").read_text()
    script = folder / "transcribe"
    script.write_text(re.search(r"#!/bin/sh\n[^`]*", page)[0])
    script.chmod(0o755)
    # This build has no vector instructions, so it gets less work: one language, and 8 s of audio.
    faster = folder / "whisper-cli"
    options = "--threads 1 --language en --beam-size 1 --audio-ctx 384"
    faster.write_text(f'#!/bin/sh\nexec {shlex.quote(str(whisper))} "$@" {options}\n')
    faster.chmod(0o755)
    return [str(script), str(weights())], f"{folder}:{os.environ['PATH']}"
