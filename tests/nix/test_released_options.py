"""Every option of release 0.11 still exists, and accepts its old example and default."""

import json

import pytest

from tests.nix import hosts, nix

pytestmark = pytest.mark.suite("ci")

ACCEPTED = """
  let
    released = lib.importJSON FILE;
    walk = set: lib.concatMap (o: [ o ] ++ walk (o.type.getSubOptions o.loc))
      (lib.collect lib.isOption (removeAttrs set [ "_module" "_freeformOptions" ]));
    name = o: lib.concatStringsSep "." o.loc;
    accepts = o: released ? ${name o} && lib.all o.type.check released.${name o};
  in map name (lib.filter accepts (walk {
    inherit (options.services) a2a-bridge a2a-gateway corral cowboy tamq;
  }))
"""


def test_released_options_are_accepted():
    file = nix.SAMPLES / "options-0.11.json"
    accepted = hosts.one("[ ]", ACCEPTED.replace("FILE", str(file)))
    assert set(accepted) == set(json.loads(file.read_text()))
