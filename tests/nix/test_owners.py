"""A new persistent directory gets its owner, and one that is in use is left alone."""

import os
import subprocess

import pytest

from tests.nix import hosts, nix

HOST = """[ {
  services.corral.enable = true;
  services.corral.backup.enable = true;
  services.cowboy.agents.a.runner.kind = "echo";
  services.cowboy.secrets.directory = "/srv/secrets";
  services.tamq.users.ann = { };
  services.postgresql.dataDir = "/srv/database";
  services.matrix-synapse = {
    enable = true;
    settings = { server_name = "m.test"; media_store_path = "/srv/media"; };
  };
} ]"""
WANTED = """with config.systemd; [
  config.services.corral.persistentDirectories
  (lib.concatMap lib.attrNames (lib.attrValues tmpfiles.settings))
  (lib.concatMap (unit: lib.toList unit.serviceConfig.StateDirectory or [ ])
    (lib.attrValues services))
  (lib.concatMap (unit: unit.unitConfig.RequiresMountsFor)
    [ services.corral-owner-synapse services.corral-owner-postgresql ])
]"""


@pytest.mark.suite("ci")
def test_every_persistent_directory_gets_an_owner():
    persistent, by_tmpfiles, states, by_script = hosts.one(HOST, WANTED)
    by_systemd = {f"/var/lib/{name.partition('/')[0]}" for name in states}
    assert set(persistent) <= {"/var/lib/nixos", *by_tmpfiles, *by_systemd, *by_script}


@pytest.mark.suite("quick")
def test_only_empty_directories_change(tmp_path):
    for name in ("new one", "disk/lost+found", "used/.media", "elsewhere/media"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "link").symlink_to("elsewhere")
    (tmp_path / "used").chmod(0o775)
    script = 'chown() { echo "$1 ${PWD##*/}"; }\n'
    script += (nix.ROOT / "modules/backup/owners.sh").read_text()
    paths = [tmp_path / name for name in ("missing", "used", "link/media", "new one", "disk")]
    env = os.environ | {"OWNER": "synapse"}
    changed = subprocess.check_output(["bash", "-c", script, "owners", *paths], env=env, text=True)
    assert changed.splitlines() == ["synapse: new one", "synapse: disk"]
    assert (tmp_path / "new one").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "used").stat().st_mode & 0o777 == 0o775
