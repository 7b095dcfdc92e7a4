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

  # A requirement such as "redis[hiredis]>=7.3.0,<9", "mcp-types==2.4.1" or "anyio".
  parse =
    text:
    let
      group = lib.elemAt (builtins.match "([a-z0-9-]+)([[].*])?(.*)" text);
    in
    {
      inherit text;
      name = group 0;
      bounds = group 2;
    };

  isWithin =
    bounds: version:
    let
      comparisons = {
        ">=" = lib.versionAtLeast;
        "<" = lib.versionOlder;
        "==" = one: other: one == other;
      };
      holds =
        bound:
        let
          group = lib.elemAt (builtins.match "([<=>]+)(.+)" bound);
        in
        comparisons.${group 0} version (group 1);
    in
    bounds == "" || lib.all holds (lib.splitString "," bounds);

  isUsable =
    required:
    let
      found = packages.${required.name};
      usable =
        packages ? ${required.name}
        && isWithin required.bounds found.version
        && !found ? meta.problems.unsupportedPython
        && !found ? meta.problems.broken
        && !found.meta.broken or false;
    in
    # nixpkgs replaces a removed package with an error.
    (builtins.tryEval usable).value;

  needsWheel = required: wheels ? ${required.name} && !isUsable required;

  # The build checks the versions of the libraries that have no wheel here.
  provide =
    required:
    if needsWheel required then
      install required.name wheels.${required.name}
    else
      packages.${required.name};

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
      dependencies = map provide (map parse (wheel.needs or [ ]));
      pythonImportsCheck = [ module ];
      meta = lib.optionalAttrs isCompiled {
        sourceProvenance = [ lib.sourceTypes.binaryNativeCode ];
      };
    };

  requirements = map parse project.dependencies;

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
      --replace-fail '"${one.text}"' '"${lib.head (lib.splitString ",<" one.text)}"'
  '') relaxed;

  # Whether Corral supports this Python, and every wheel that is needed exists for it.
  areAvailable =
    isWithin project.requires-python pythonVersion
    && lib.all (required: hashOf wheels.${required.name} != null) (
      lib.filter needsWheel requirements
    );

  all = map provide requirements;
}
