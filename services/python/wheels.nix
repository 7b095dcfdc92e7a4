# The wheels that replace a library of nixpkgs if that is missing, broken or of an unsupported
# version. They are the ones that the tests use. No other library of Corral depends on one of these,
# so a replacement cannot put two versions into one environment. A wheel that another one `needs`
# is used only where nixpkgs has no such library, for the same reason.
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
    version = "0.4.2";
    sha256 = "f859cb2fe83e05a666184e5c513d5aee32ba73fa47dc8c38ec256549194b05f8";
    needs = [
      "httpx2"
      "pydantic"
    ];
  };
  # genai-prices imports these two for its updates, which Corral never starts. So nixpkgs' older
  # idna and anyio will do.
  httpcore2 = {
    version = "2.18.5";
    sha256 = "596b56aa6c2a97119d8dceacb6bc7d0dbcd805ac9414d6aa680723bd8e32e06b";
    isOnlyImported = true;
    needs = [
      "h11"
      "truststore"
    ];
  };
  httpx2 = {
    version = "2.18.5";
    sha256 = "61ad5fbbf0484998f5784bfab655fb378a2d6cdc19754436d1b65ad11921b146";
    isOnlyImported = true;
    needs = [
      "anyio"
      "httpcore2"
      "idna"
      "truststore"
      "typing-extensions"
    ];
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
  tinytag = {
    version = "2.3.4";
    sha256 = "6add1a1966c7fdc9b787d6aa5df975d7e9c26802a2afda57e12e3ae2f2ed224f";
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
