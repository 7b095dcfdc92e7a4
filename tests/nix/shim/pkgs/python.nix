# A Python of nixpkgs: packages by name, and builders that keep what they are given.
{
  lib,
  builders,
  pkgs,
  version ? "3.14",
  changed ? { }, # attributes of single packages, such as their version; a new name adds one
}:
let
  python =
    builders.package "python3" {
      version = "${version}.10";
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
          version = "${version}.10";
          mainProgram = "python3";
          needs = map toString (select packages);
        };
    };
  named =
    name: release:
    builders.package "python${version}-${name}" { version = release; }
    // {
      pname = name;
    }
    // changed.${name} or { };
  # What Corral runs with, as last seen on the way to 26.11. The release may have later versions.
  versions = {
    aiohttp = "3.14.1";
    aiosqlite = "0.22.1";
    anyio = "4.13.0";
    asyncpg = "0.31.0";
    attrs = "26.1.0";
    chardet = "7.7.0";
    click = "8.3.1";
    cronsim = "2.7";
    cryptography = "48.0.0";
    genai-prices = "0.2.3";
    hiredis = "3.4.0";
    httpx2 = "2.12.0";
    jsonschema = "4.26.0";
    markdown-it-py = "4.0.0";
    mautrix = "0.21.0";
    mcp = "2.2.0";
    mcp-types = "2.2.0";
    msgspec = "0.20.0";
    opentelemetry-api = "1.34.0";
    prometheus-client = "0.25.0";
    pydantic = "2.14.2";
    pydantic-settings = "2.12.0";
    pyjwt = "2.13.0";
    pyte = "0.8.2";
    python-multipart = "0.0.29";
    redis = "8.0.1";
    rich = "14.3.3";
    sse-starlette = "3.2.0";
    starlette = "1.1.0";
    structlog = "26.1.0";
    tinytag = "2.3.2";
    tomlkit = "0.14.0";
    typing-extensions = "4.16.0";
    typing-inspection = "0.4.4";
    uvicorn = "0.40.0";
    wcwidth = "0.6.0";
    yarl = "1.23.0";
  };
  tools = lib.genAttrs [
    "hatchling"
    "httpx"
    "hypothesis"
    "mkdocs-material"
    "mypy"
    "psycopg2"
    "pytest"
    "pyyaml"
    "ruff"
  ] (_: "0");
  packages = lib.mapAttrs named (lib.mapAttrs (_: _: "0") changed // tools // versions)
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
      inherit (args) pname;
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
