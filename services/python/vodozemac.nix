# Olm and Megolm bindings, for a nixpkgs that lacks a supported version. The wheels are for
# Python 3.13, the default of the pinned release.
{
  lib,
  autoPatchelfHook,
  buildPythonPackage,
  fetchPypi,
  libgcc,
  python,
  stdenv,
}:
let
  arch = lib.removeSuffix "-linux" stdenv.hostPlatform.system;
  hashes = {
    aarch64 = "291f85fe5f273e8a8cdc39ef343fdee382940e23e27b0f329419616f9e128c32";
    x86_64 = "83d68ff5419962cf2b573ed98ab86d9dbc1914d3a251f967351c6915bf1ee651";
  };
in
buildPythonPackage rec {
  pname = "vodozemac";
  version = "0.10.0";
  format = "wheel";
  disabled = python.pythonVersion != "3.13";

  src = fetchPypi {
    inherit pname version format;
    dist = "cp313";
    python = "cp313";
    abi = "cp313";
    platform = "manylinux_2_17_${arch}.manylinux2014_${arch}";
    sha256 = hashes.${arch};
  };

  nativeBuildInputs = [ autoPatchelfHook ];
  buildInputs = [ libgcc ];
  pythonImportsCheck = [ "vodozemac" ];

  meta = {
    description = "Python bindings of vodozemac";
    license = lib.licenses.mit;
  };
}
