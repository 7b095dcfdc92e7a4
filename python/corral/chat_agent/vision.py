"""Learn from a model server's own API whether a model can see pictures. No I/O.

Ollama may drop a picture without an error, and the model then invents what it shows.
Other servers, such as llama.cpp, refuse the request instead. Some of them imitate Ollama's API
with a fixed list of capabilities, so only Ollama's own list proves that a model cannot see.
"""

from urllib.parse import urlsplit


def locate_description(endpoint: str) -> str:
    """Return the URL of Ollama's `/api/show` beside a chat endpoint, with any proxy's prefix."""
    parts = urlsplit(endpoint)
    root = parts.path.removesuffix("/chat/completions").removesuffix("/v1")
    return parts._replace(path=f"{root}/api/show").geturl()


def read_vision(description: object, *, is_ollama: bool = False) -> bool | None:
    """Return whether a response of `/api/show` allows pictures, or None if it proves nothing."""
    if not isinstance(description, dict):
        return None
    capabilities = description.get("capabilities")
    if not isinstance(capabilities, list):
        capabilities = []  # older releases list none
    info = description.get("model_info")
    if not isinstance(info, dict):
        info = {}
    if "vision" in capabilities or "multimodal" in capabilities:  # the latter is llama.cpp's
        return True
    if description.get("projector_info"):  # some releases omit its capability
        return True
    if not capabilities and any(".vision." in key for key in info):
        return True
    if "general.architecture" in info or (is_ollama and (capabilities or info)):
        return False
    return None
