"""Print why a model server does not respond, or nothing. The URL is on standard input.

It is a process of its own so that it has the agent's proxy and certificate settings, and so that a
name lookup that hangs can be ended. It sends no key and runs no model.
"""

import http.client
import sys
import urllib.error
from typing import Final
from urllib.parse import urlsplit

from corral.chat_agent import main as chat

UNAVAILABLE: Final = (502, 503, 504)  # any other status shows that a server is there


def find_problem(url: str) -> str:
    try:
        parts = urlsplit(chat.endpoint(url))
        models = parts._replace(path=parts.path.removesuffix("chat/completions") + "models")
        chat.build_opener(url).open(models.geturl()).close()
    except urllib.error.HTTPError as error:
        with error:
            return f"it responds with HTTP {error.code}" if error.code in UNAVAILABLE else ""
    except ValueError, http.client.InvalidURL:
        return "the URL is not valid"
    except http.client.HTTPException:
        return "it sends no HTTP response"
    except OSError as error:
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        return str(getattr(cause, "strerror", None) or cause)
    return ""


if __name__ == "__main__":
    print(find_problem(sys.stdin.read()))
