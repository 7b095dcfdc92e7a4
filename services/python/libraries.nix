# Corral's libraries in one Python package set: those of nixpkgs, or else a wheel.
{
  lib,
  autoPatchelfHook,
  libgcc,
  stdenv,
  packages,
}:
let
  wheels = import ./wheels.nix;
  inherit (packages.python) pythonVersion;
  arch = lib.removeSuffix "-linux" stdenv.hostPlatform.system;
  inherit (builtins.fromTOML (builtins.readFile ../../python/pyproject.toml)) project;

  # A requirement such as "redis[hiredis]>=7.3.0,<9".
  parse =
    text:
    let
      group = lib.elemAt (builtins.match "([a-z0-9-]+)([[].*])?>=([0-9.]+),<([0-9.]+)" text);
    in
    {
      inherit text;
      name = group 0;
      from = group 2;
      below = group 3;
    };

  isUsable =
    required:
    let
      found = packages.${required.name} or { version = "0"; };
      usable =
        lib.versionAtLeast found.version required.from
        && lib.versionOlder found.version required.below
        && !found.disabled or false
        && !found.meta.broken or false;
    in
    # nixpkgs replaces a removed package with an error.
    (builtins.tryEval usable).value;

  hashOf = wheel: wheel.sha256 or wheel.compiled.${pythonVersion}.${arch} or null;

  install =
    name: wheel:
    let
      module = lib.replaceStrings [ "-" ] [ "_" ] name;
      isCompiled = wheel ? compiled;
      tag = if isCompiled then "cp${lib.replaceStrings [ "." ] [ "" ] pythonVersion}" else "py3";
    in
    packages.buildPythonPackage {
      pname = name;
      inherit (wheel) version;
      format = "wheel";
      src = packages.fetchPypi {
        pname = module;
        inherit (wheel) version;
        format = "wheel";
        dist = tag;
        python = tag;
        abi = if isCompiled then tag else "none";
        platform = if isCompiled then "manylinux_2_17_${arch}.manylinux2014_${arch}" else "any";
        sha256 = hashOf wheel;
      };
      nativeBuildInputs = lib.optional isCompiled autoPatchelfHook;
      buildInputs = lib.optional isCompiled libgcc;
      dependencies = map (needed: packages.${needed} or (install needed wheels.${needed})) (
        wheel.needs or [ ]
      );
      dontCheckRuntimeDeps = wheel.isOnlyImported or false;
      pythonImportsCheck = [ module ];
      meta = lib.optionalAttrs isCompiled {
        sourceProvenance = [ lib.sourceTypes.binaryNativeCode ];
      };
    };

  requirements = map parse project.dependencies;
  needsWheel = required: wheels ? ${required.name} && !isUsable required;

  # Their next major versions change interfaces that Corral uses, and mautrix and mcp refuse them.
  knownBreaks = [
    "aiohttp"
    "pydantic"
  ];
  # The other upper bounds only record what was tested. A library with a wheel keeps its bound,
  # because the wheel replaces a newer version.
  relaxed = lib.filter (one: !wheels ? ${one.name} && !lib.elem one.name knownBreaks) requirements;
in
{
  # Removes those upper bounds, so that an update of nixpkgs does not fail a host's whole rebuild.
  # check_libraries.py tries the libraries instead. `pythonRelaxDeps` would drop the lower bounds.
  relaxBounds = lib.concatMapStrings (one: ''
    substituteInPlace pyproject.toml \
      --replace-fail '"${one.text}"' '"${lib.removeSuffix ",<${one.below}" one.text}"'
  '') relaxed;

  # Whether every wheel that is needed exists for this Python.
  areAvailable = lib.all (required: hashOf wheels.${required.name} != null) (
    lib.filter needsWheel requirements
  );

  # The build checks the versions of the libraries that have no wheel here.
  all = map (
    required:
    if needsWheel required then
      install required.name wheels.${required.name}
    else
      packages.${required.name}
  ) requirements;
}
