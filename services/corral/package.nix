# The distribution with the programs `cowboy`, `tamq`, `a2a-bridge`, `corral-gateway`, `corral`, for
# `pkgs.callPackage`.
{
  lib,
  callPackage,
  python3Packages,
  python314Packages ? null,
}:
let
  # Stated once, where the program itself reads it.
  version = builtins.match ".*__version__ = \"([^\"]+)\".*" (
    builtins.readFile ../../python/corral/__init__.py
  );

  librariesOf = packages: callPackage ../python/libraries.nix { inherit packages; };

  # The default Python, unless it is too new for Corral or for a compiled library's wheels.
  packages =
    if lib.versionOlder lib.trivial.release "26.11" then
      throw "corral: needs nixpkgs 26.11 or later, not ${lib.trivial.release}; change nixpkgs.url"
    else
      lib.findFirst (set: set != null && (librariesOf set).areAvailable)
        (throw "corral: this nixpkgs has no supported Python for which the needed wheels exist")
        [
          python3Packages
          python314Packages
        ];
  inherit (packages) python;
  libraries = librariesOf packages;
in
packages.buildPythonApplication {
  pname = "corral";
  version = builtins.head version;
  pyproject = true;

  src = ../../python;
  # README.md and LICENSE are symlinks that point outside src.
  postPatch = ''
    cp --remove-destination ${../../README.md} README.md
    cp --remove-destination ${../../LICENSE} LICENSE
    ${libraries.relaxBounds}
  '';

  build-system = [ packages.hatchling ];
  dependencies = libraries.all;

  # nixpkgs' wrapper would put this package and its Python first on PATH: `corral` would miss the
  # operator's programs (operator.nix), and runs and sessions their own python3. It also gives the
  # libraries only to the script, and not to children that are started with `sys.executable`. So
  # the programs run in a virtual environment, which needs no environment variable. With -I they
  # ignore a dev shell's PYTHONPATH, and still pass it on.
  dontWrapPythonPrograms = true;
  postFixup = ''
    buildPythonPath "$out"
    venv=$out/libexec/corral
    mkdir -p "$venv/bin" "$venv/${python.sitePackages}"
    ln -s ${python.interpreter} "$venv/bin/python3"
    printf '%s\n' "home = ${dirOf python.interpreter}" 'include-system-site-packages = false' \
      >"$venv/pyvenv.cfg"
    for directory in ''${program_PYTHONPATH//:/ }; do
      echo "import site; site.addsitedir('$directory')"
    done >"$venv/${python.sitePackages}/corral.pth"
    sed -i "1c#!$venv/bin/python3 -I" "$out"/bin/*
  '';

  # The tests need servers and a terminal: `./corral test` runs them, from a checkout.
  checkPhase = ''
    runHook preCheck
    "$out/libexec/corral/bin/python3" ${../python/check_libraries.py}
    runHook postCheck
  '';
  pythonImportsCheck = [
    "corral.bridge.main"
    "corral.cowboy.main"
    "corral.runner"
    "corral.gateway.main"
    "corral.main"
    "corral.tamq.main"
  ];

  # For environments that import the package.
  passthru = { inherit python; };

  meta = {
    description = "Carries messages to AI agents and their replies back; loses none to a kill";
    license = lib.licenses.asl20;
    mainProgram = "cowboy"; # hosts' own units may use lib.getExe
    platforms = lib.platforms.linux;
  };
}
