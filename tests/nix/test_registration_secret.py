"""Synapse gets exactly one registration secret. The `existing` scenario starts it with one."""

import json
import subprocess

import pytest

from corral.local.servers.synapse import find_python
from tests.nix import nix

SCRIPT = nix.ROOT / "modules" / "public" / "registration_secret.py"
INLINE, FILE = "registration_shared_secret", "registration_shared_secret_path"
AS_JSON = "import json, sys, yaml; json.dump(yaml.safe_load(open(sys.argv[1])), sys.stdout)"


def choose(folder, *texts):
    """Return the settings that Synapse gets in addition, and the secret of corral-users."""
    configs = [folder / f"{index}.yaml" for index in range(len(texts))]
    for config, text in zip(configs, texts, strict=True):
        config.write_text(text)
    outputs = [folder / name for name in ("generated", "settings", "copy")]
    python = find_python()  # it has PyYAML
    subprocess.run([python, SCRIPT, *outputs, *configs], check=True)
    assert (folder / "copy").stat().st_mode & 0o077 == 0
    settings = subprocess.check_output([python, "-c", AS_JSON, folder / "settings"])
    return json.loads(settings), (folder / "copy").read_text()


@pytest.mark.parametrize(
    "texts",
    [
        ["{}", f"{INLINE}: 'a #b: c'"],
        [f'{{"{INLINE}": "a #b: c"}}', "", "form_secret: x"],
        [f"{INLINE}: old", f"{INLINE}: >-\n  a #b: c"],
    ],
)
def test_an_inline_secret_is_kept(tmp_path, texts):
    assert choose(tmp_path, *texts) == ({INLINE: "a #b: c"}, "a #b: c")
    assert not (tmp_path / "generated").exists()


def test_the_operators_file_is_kept(tmp_path):
    (tmp_path / "own").write_text("mine\n")
    assert choose(tmp_path, f"{FILE}: {tmp_path}/own") == ({FILE: f"{tmp_path}/own"}, "mine\n")


@pytest.mark.parametrize("text", ["{}", f"# {INLINE}: x", f"{INLINE}: null", "a: ["])
def test_a_secret_is_generated_once(tmp_path, text):
    settings, secret = choose(tmp_path, text)
    assert settings == {FILE: f"{tmp_path}/generated"}
    assert len(secret) > 32
    assert choose(tmp_path, text)[1] == secret
