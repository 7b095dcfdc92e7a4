# A Python of nixpkgs: packages by name, and builders that keep what they are given.
{
  lib,
  builders,
  pkgs,
  version ? "3.13",
  changed ? { }, # attributes of single packages, such as their version
}:
let
  python =
    builders.package "python3" {
      version = "${version}.9";
      mainProgram = "python3";
    }
    // {
      interpreter = "${python}/bin/python${version}";
      pythonVersion = version;
      sitePackages = "lib/python${version}/site-packages";
      pkgs = packages;
      withPackages =
        select:
        builders.package "python3-env" {
          version = "${version}.9";
          mainProgram = "python3";
          needs = map toString (select packages);
        };
    };
  named =
    name: release:
    builders.package "python${version}-${name}" { version = release; } // changed.${name} or { };
  # Only the versions that services/python/libraries.nix compares are real.
  versions = {
    aiosqlite = "0.21.0";
    chardet = "5.2.0";
    cronsim = "2.7";
    genai-prices = "0.0.67";
    mautrix = "0.21.0";
    mcp = "1.27.0";
    pyte = "0.8.2";
    redis = "7.4.0";
    structlog = "25.5.0";
  };
  others = lib.genAttrs [
    "aiohttp"
    "anyio"
    "asyncpg"
    "attrs"
    "click"
    "cryptography"
    "h11"
    "hatchling"
    "hiredis"
    "httpx"
    "hypothesis"
    "idna"
    "jsonschema"
    "markdown-it-py"
    "mkdocs-material"
    "mypy"
    "opentelemetry-api"
    "prometheus-client"
    "psycopg2"
    "pycryptodome"
    "pydantic"
    "pydantic-settings"
    "pyjwt"
    "pytest"
    "python-multipart"
    "pyyaml"
    "rich"
    "ruff"
    "setuptools" # for the releases in tests/vm/test_upgrade.py
    "sse-starlette"
    "starlette"
    "tomlkit"
    "truststore"
    "typing-extensions"
    "typing-inspection"
    "uvicorn"
    "wcwidth"
    "yarl"
  ] (_: "0");
  packages = lib.mapAttrs named (others // versions)
  // {
    inherit python;
    callPackage = lib.callPackageWith (pkgs // packages);
    fetchPypi = args: builders.package args.pname { inherit (args) version; } // args;
    toPythonModule = lib.id;
    buildPythonPackage = built;
    buildPythonApplication = built;
  };
  built =
    args:
    builders.package args.pname {
      inherit (args) version;
      mainProgram = args.meta.mainProgram or args.pname;
      needs = map toString (args.dependencies or [ ] ++ args.build-system or [ ]);
    }
    // {
      meta = args.meta or { };
      dependencies = args.dependencies or [ ];
      src = args.src or null;
      checkPhase = args.checkPhase or "";
      postFixup = args.postFixup or "";
      passthru = args.passthru or { };
    }
    // args.passthru or { };
in
python
