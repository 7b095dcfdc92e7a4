# Defaults of services.cowboy.agents.<agent>.apis.<name>, by name, and what opencode calls each
# provider and appends to its URL.
{
  anthropic = {
    url = "https://api.anthropic.com";
    header = "X-Api-Key";
    baseUrlVariable = "ANTHROPIC_BASE_URL";
    keyVariable = "ANTHROPIC_API_KEY";
    opencode = {
      name = "anthropic";
      path = "/v1";
    };
  };
  gemini = {
    url = "https://generativelanguage.googleapis.com";
    header = "X-Goog-Api-Key";
    baseUrlVariable = "GOOGLE_GEMINI_BASE_URL";
    keyVariable = "GEMINI_API_KEY";
    opencode = {
      name = "google";
      path = "/v1beta";
    };
  };
  openai = {
    url = "https://api.openai.com/v1";
    baseUrlVariable = "OPENAI_BASE_URL";
    keyVariable = "OPENAI_API_KEY";
    opencode = {
      name = "openai";
      path = "";
    };
  };
}
