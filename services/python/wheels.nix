# The wheels that replace a library of nixpkgs if that is missing, broken or of an unsupported
# version. They are the ones that the tests use. No other library of Corral depends on one of these,
# so a replacement cannot put two versions into one environment.
{
  agent-client-protocol = {
    version = "1.1.0";
    sha256 = "41c0860f28eee5dcc32c1e22d451008eb8280872dad5f938360a252021e52fd1";
    needs = [ "pydantic" ];
  };
  aiosqlite = {
    version = "0.22.1";
    sha256 = "21c002eb13823fad740196c5a2e9d8e62f6243bd9e7e4a1f87fb5e44ecb4fceb";
  };
  cronsim = {
    version = "2.9";
    sha256 = "fcee664c9a206ac06913d8fc4b41b5fc1bd9c38b8242b0d5cb14d21f142b8bda";
  };
  mautrix = {
    version = "0.21.1";
    sha256 = "7685b998eae26f6c5b3a0e010e6dd2d838364009dd7d6319dac804988f4b6823";
    needs = [
      "aiohttp"
      "attrs"
      "yarl"
    ];
  };
  mcp = {
    version = "1.30.0";
    sha256 = "666edb5009503e1047c9d60346a756f94b261f05cc2625f23d41c728ffc484d0";
    needs = [
      "anyio"
      "cryptography"
      "httpx"
      "httpx-sse"
      "jsonschema"
      "pydantic"
      "pydantic-settings"
      "pyjwt"
      "python-multipart"
      "sse-starlette"
      "starlette"
      "typing-extensions"
      "typing-inspection"
      "uvicorn"
    ];
  };
  pyte = {
    version = "0.8.2";
    sha256 = "85db42a35798a5aafa96ac4d8da78b090b2c933248819157fc0e6f78876a0135";
    needs = [ "wcwidth" ];
  };
  redis = {
    version = "8.1.0";
    sha256 = "a4fe1aac3d3b3cc791d4b3d5931c5a956045dc951ee74d1c913ee3ac4d2ee9fb";
  };
  structlog = {
    version = "26.1.0";
    sha256 = "e081a26d6c373e6d201eca24eede26d8ffab07f88f477822e679183428d3d91e";
  };
  vodozemac = {
    version = "0.10.0";
    # A compiled library has one wheel for each Python and processor.
    compiled = {
      "3.11".aarch64 = "db8ebeec785fafa6ac91a85567fb8694866703a99efa58772eabc690aa17dc92";
      "3.11".x86_64 = "83a496685f356f5ffd5d0e7716f8318d639907d7c0c513e1e0d0103223fa5feb";
      "3.12".aarch64 = "b11f50b9049a5750a41d849227912c48df63d3a56174f5708c416d0f7854c9cf";
      "3.12".x86_64 = "937a3b9d8fae1c9c7cc5bcf1f78212a8a0e28362f719790f6b95bc909e84b37c";
      "3.13".aarch64 = "291f85fe5f273e8a8cdc39ef343fdee382940e23e27b0f329419616f9e128c32";
      "3.13".x86_64 = "83d68ff5419962cf2b573ed98ab86d9dbc1914d3a251f967351c6915bf1ee651";
      "3.14".aarch64 = "558afdb4326b812d41f60327ffe439177a39ebe57d33d8f07cd7e5b9066fce5f";
      "3.14".x86_64 = "6239beee1d363663a836b7bae257400bf36963471c81e28eff6d1304c4ef2abc";
      "3.15".x86_64 = "ebda9dce356cb3b32e22ca82fbb98f295c607253e94d81c0299230ca18c00064";
    };
  };
}
