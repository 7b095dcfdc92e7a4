"""Learn from a model server's own API whether a model can see pictures. No I/O.

Ollama may drop a picture without an error, and the model then invents what it shows.
llama.cpp refuses the request instead.
"""

from urllib.parse import urlsplit


def locate_description(endpoint: str) -> str:
    """Return the URL of Ollama's `/api/show` beside a chat endpoint, with any proxy's prefix."""
    parts = urlsplit(endpoint)
    root = parts.path.removesuffix("/chat/completions").removesuffix("/v1")
    return parts._replace(path=f"{root}/api/show").geturl()


def read_vision(description: object) -> bool | None:
    """Return whether a response of `/api/show` allows pictures, or None if it does not say."""
    match description:
        case {"projector_info": projector} if projector:  # some releases omit its capability
            return True
        case {"capabilities": [_, *_] as capabilities}:
            return "vision" in capabilities
        case {"model_info": dict(info)} if info:  # older releases list no capabilities
            return any(".vision." in key for key in info)
    return None
