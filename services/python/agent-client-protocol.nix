# The ACP SDK, for a nixpkgs that lacks a supported version.
{
  lib,
  buildPythonPackage,
  fetchPypi,
  pydantic,
}:
buildPythonPackage rec {
  pname = "agent-client-protocol";
  version = "1.1.0";
  format = "wheel";

  src = fetchPypi {
    pname = "agent_client_protocol";
    inherit version format;
    dist = "py3";
    python = "py3";
    sha256 = "41c0860f28eee5dcc32c1e22d451008eb8280872dad5f938360a252021e52fd1";
  };

  dependencies = [ pydantic ];
  pythonImportsCheck = [ "acp" ];

  meta = {
    description = "Python SDK of the Agent Client Protocol";
    license = lib.licenses.asl20;
  };
}
