"""A chat agent for any OpenAI-compatible server, and an example of an exec agent.

cowboy starts the program once per message. The message is on standard input, and standard output
becomes the reply. Each conversation has its own $CORRAL_CHANNEL_DIR and runs one turn at a time, so
the history needs no lock. After a non-zero exit the sender gets a notice, and the operator finds
standard error in `corral trace`. The file needs only the standard library: copy it to start yours.
"""

import argparse
import http.client
import json
import os
import sys
import urllib.error
import urllib.request
from pathlib import Path
from urllib.parse import urlsplit

HISTORY_MAX_CHARS = 32_000
RESPONSE_MAX_BYTES = 8 * 1024 * 1024
Exchange = dict[str, str]  # the keys are "turn", "user" and "assistant"


def endpoint(url: str) -> str:
    """Accept a server's address, its base URL (…/v1) or the full endpoint."""
    parts = urlsplit(url)
    base = parts.path.rstrip("/") or "/v1"
    path = base.removesuffix("/chat/completions") + "/chat/completions"
    return parts._replace(path=path).geturl()


def complete(options: argparse.Namespace, history: list[Exchange], prompt: str) -> str:
    """Request one reply. cowboy's `turn_timeout_s` limits how long that may take."""
    messages = [{"role": "system", "content": options.system}] if options.system else []
    for exchange in history:
        messages += [{"role": role, "content": exchange[role]} for role in ("user", "assistant")]
    messages.append({"role": "user", "content": prompt})
    body = json.dumps({"model": options.model, "messages": messages, "stream": False}).encode()
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(endpoint(options.url), body, headers)  # noqa: S310
    if key := "".join(os.environ.get("OPENAI_API_KEY", "").split()):
        request.add_unredirected_header("Authorization", f"Bearer {key}")
    try:
        with urllib.request.urlopen(request) as response:  # noqa: S310 - the operator's URL
            answer = json.loads(response.read(RESPONSE_MAX_BYTES))
    except urllib.error.HTTPError as error:
        if error.code not in {400, 413} or not history:
            raise
        # Servers refuse a conversation that has outgrown the context: retry with its newer half.
        return complete(options, history[(len(history) + 1) // 2 :], prompt)
    content = answer["choices"][0]["message"]["content"] or ""
    return content if isinstance(content, str) else "".join(p.get("text", "") for p in content)


def save(path: Path, history: list[Exchange]) -> None:
    """Replace the history atomically, so that a kill leaves the old one or the new one."""
    while (
        sum(len(turn["user"]) + len(turn["assistant"]) for turn in history[:-1]) > HISTORY_MAX_CHARS
    ):
        del history[0]
    scratch = path.with_suffix(".new")
    with scratch.open("w", encoding="utf-8") as file:
        json.dump(history, file)
        file.flush()
        os.fsync(file.fileno())
    scratch.replace(path)


def reply(options: argparse.Namespace, prompt: str) -> str:
    if "CORRAL_CHANNEL_DIR" not in os.environ:  # started by hand
        return complete(options, [], prompt)
    if os.environ.get("CORRAL_GROUP") and (sender := os.environ.get("CORRAL_SENDER")):
        prompt = f"Message from {sender}:\n{prompt}"
    path, turn = Path(os.environ["CORRAL_CHANNEL_DIR"], "chat.json"), os.environ["CORRAL_TURN_ID"]
    history: list[Exchange] = json.loads(path.read_bytes()) if path.exists() else []
    if history and history[-1]["turn"] == turn:  # a resumed turn that had already finished
        return history[-1]["assistant"]
    text = complete(options, history, prompt)
    if text.strip():
        save(path, [*history, {"turn": turn, "user": prompt, "assistant": text}])
    return text


def main() -> None:
    parser = argparse.ArgumentParser("corral-chat", description="Reply to standard input.")
    url = os.environ.get("OPENAI_BASE_URL")
    parser.add_argument("--url", default=url, required=not url, help="default: $OPENAI_BASE_URL")
    parser.add_argument("--model", required=True)
    parser.add_argument("--system", help="a system prompt")
    options = parser.parse_args()
    try:
        text = reply(options, sys.stdin.buffer.read().decode(errors="replace"))
    except urllib.error.HTTPError as error:
        sys.exit(f"{options.url}: HTTP {error.code}: {error.read(1000).decode(errors='replace')}")
    except (urllib.error.URLError, http.client.HTTPException, ConnectionError) as error:
        sys.exit(f"cannot reach the model server {options.url}: {error}")
    except (ValueError, LookupError, TypeError):
        sys.exit(f"{endpoint(options.url)} did not return a chat completion; check the URL")
    sys.stdout.buffer.write(text.encode(errors="replace"))


if __name__ == "__main__":
    main()
