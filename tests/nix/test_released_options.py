"""Every option of the first release still exists, and accepts its old example and default."""

import json

from tests.nix import hosts, nix

RELEASED = nix.SAMPLES / "released-options.json"
ACCEPTED = f"""
  let
    released = lib.importJSON {RELEASED};
    walk = set: lib.concatMap (o: [ o ] ++ walk (o.type.getSubOptions o.loc))
      (lib.collect lib.isOption (removeAttrs set [ "_module" "_freeformOptions" ]));
    name = o: lib.concatStringsSep "." o.loc;
    accepts = o: released ? ${{name o}} && lib.all o.type.check released.${{name o}};
  in map name (lib.filter accepts (walk {{
    inherit (options.services) a2a-bridge a2a-gateway corral cowboy tamq;
  }}))
"""


def test_released_options_are_accepted():
    assert set(hosts.one("[ ]", ACCEPTED)) == set(json.loads(RELEASED.read_text()))
