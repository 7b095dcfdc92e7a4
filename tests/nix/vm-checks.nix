# The scenarios of tests/vm on machines of the NixOS test driver: NAME.py is the script, the
# machine is hosts/NAME.nix, or that of the first word of the name, or the standard one. A folder
# in place of that file is several machines, each by the name of its file.
{ pkgs, module }:
let
  inherit (pkgs) lib;
  folder = ../vm;
  scripts = folder + "/scenarios";
  files = if builtins.pathExists scripts then builtins.readDir scripts else { };
  names = map (lib.removeSuffix ".py") (
    builtins.filter (file: lib.hasSuffix ".py" file && file != "__init__.py") (
      builtins.attrNames files
    )
  );
  hostOf =
    name:
    let
      first = builtins.head (lib.splitString "_" name);
      found = builtins.filter builtins.pathExists (
        builtins.concatMap
          (one: [
            (folder + "/hosts/${one}.nix")
            (folder + "/hosts/${one}")
          ])
          [
            name
            first
            "standard"
          ]
      );
    in
    builtins.head found;
  nodesOf =
    host:
    let
      node = file: _: lib.nameValuePair (lib.removeSuffix ".nix" file) (host + "/${file}");
    in
    if lib.hasSuffix ".nix" (toString host) then
      { machine = host; }
    else
      lib.mapAttrs' node (builtins.readDir host);

  specialisationsOf =
    file:
    let
      modules = folder + "/specialisations/${lib.removeSuffix ".nix" file}";
      named =
        name: _:
        lib.nameValuePair (lib.removeSuffix ".nix" name) { configuration = modules + "/${name}"; };
    in
    if builtins.pathExists modules then lib.mapAttrs' named (builtins.readDir modules) else { };

  evaluateNodes =
    file:
    (pkgs.testers.runNixOSTest {
      name = "corral-host";
      nodes = builtins.mapAttrs (_: host: {
        imports = [
          module
          host
          (folder + "/nixos.nix")
        ];
        specialisation = specialisationsOf file;
      }) (nodesOf (folder + "/hosts/${file}"));
      testScript = "";
    }).config.nodes;

  scenario =
    nodes: name:
    pkgs.testers.runNixOSTest {
      options.nodes = lib.mkOption { apply = _: nodes; };
      config = {
        name = "corral-${name}";
        testScript = builtins.readFile (scripts + "/${name}.py");
      };
    };

  # An evaluated host takes hundreds of megabytes. Its scenarios share it, and keep only the paths
  # of their derivations, so that Nix can free it before it evaluates the next host.
  pathsOn =
    file:
    let
      nodes = evaluateNodes file;
      paths = lib.genAttrs (builtins.filter (name: fileOf name == file) names) (name: {
        inherit (scenario nodes name) drvPath outPath;
      });
    in
    builtins.deepSeq (builtins.mapAttrs (_: one: one.drvPath + one.outPath) paths) paths;
  fileOf = name: baseNameOf (hostOf name);
  pathsByHost = lib.genAttrs (map fileOf names) pathsOn;

  check = name: {
    type = "derivation";
    name = "vm-test-run-corral-${name}";
    outputName = "out";
    inherit (pkgs.stdenv.hostPlatform) system;
    inherit (pathsByHost.${fileOf name}.${name}) drvPath outPath;
    inherit (scenario (evaluateNodes (fileOf name)) name) driver driverInteractive;
  };
in
lib.genAttrs names check
