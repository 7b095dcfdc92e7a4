# The wheels that replace a library of nixpkgs if that is missing, broken or of an unsupported
# version. They are the ones that the tests use. No other library of Corral depends on one of these,
# so a replacement cannot put two versions into one environment.
#
# `needs` lists a wheel's dependencies. One that has a wheel here too carries the bounds from the
# metadata, which choose between that wheel and nixpkgs. The build checks the versions of the rest.
{
  aiosqlite = {
    version = "0.22.1";
    sha256 = "21c002eb13823fad740196c5a2e9d8e62f6243bd9e7e4a1f87fb5e44ecb4fceb";
  };
  chardet = {
    version = "7.9.0";
    sha256 = "63cb7605417504dbe3bd9cf324234fbe488b743203c7c56c210d7680ab80b2c5";
  };
  cronsim = {
    version = "2.9";
    sha256 = "fcee664c9a206ac06913d8fc4b41b5fc1bd9c38b8242b0d5cb14d21f142b8bda";
  };
  genai-prices = {
    version = "0.4.3";
    sha256 = "ef3eb9c82fc86debfb97a3989ff82ebff29822ff3418044910226fef7aa7c352";
    needs = [
      "httpx2"
      "pydantic"
    ];
  };
  mautrix = {
    version = "0.21.2";
    sha256 = "ef8897bf0c6b35792c539eb893866b77056c641a83b416c3095fbd4030c35cd8";
    needs = [
      "aiohttp"
      "attrs"
      "yarl"
    ];
  };
  mcp = {
    version = "2.4.1";
    sha256 = "172d0b4eca9ec477363d66482792d4f94fffed40d63983403bf4ed9d179f0681";
    needs = [
      "anyio"
      "cryptography"
      "httpx2"
      "jsonschema"
      "mcp-types==2.4.1"
      "opentelemetry-api"
      "pydantic"
      "pyjwt"
      "python-multipart"
      "sse-starlette"
      "starlette"
      "typing-extensions"
      "typing-inspection"
      "uvicorn"
    ];
  };
  mcp-types = {
    version = "2.4.1";
    sha256 = "7de6ba58ee5448a5609e7b78781c84bea90d6dbf624eaee0f62ff1adc8be8f3a";
    needs = [
      "pydantic"
      "typing-extensions"
    ];
  };
  pyte = {
    version = "0.8.2";
    sha256 = "85db42a35798a5aafa96ac4d8da78b090b2c933248819157fc0e6f78876a0135";
    needs = [ "wcwidth" ];
  };
  redis = {
    version = "8.2.1";
    sha256 = "950fa56fe0e16d12f82ab793875f7516dcb3d0d42151accbdfed5a8775c971b1";
  };
  structlog = {
    version = "26.1.0";
    sha256 = "e081a26d6c373e6d201eca24eede26d8ffab07f88f477822e679183428d3d91e";
  };
  tinytag = {
    version = "2.3.4";
    sha256 = "6add1a1966c7fdc9b787d6aa5df975d7e9c26802a2afda57e12e3ae2f2ed224f";
  };
  vodozemac = {
    version = "0.10.0";
    # A compiled library has one wheel for each Python and processor.
    compiled = {
      "3.14".aarch64 = "558afdb4326b812d41f60327ffe439177a39ebe57d33d8f07cd7e5b9066fce5f";
      "3.14".x86_64 = "6239beee1d363663a836b7bae257400bf36963471c81e28eff6d1304c4ef2abc";
      "3.15".x86_64 = "ebda9dce356cb3b32e22ca82fbb98f295c607253e94d81c0299230ca18c00064";
    };
  };
}
