"""A demo agent that replies in capitals. Run it with `python -S -E -I` and the prompt on stdin.

`slow SECONDS TEXT` waits that long before it replies with TEXT. It uses only the standard library.
"""

import sys
import time

SLOW_MAX_S = 3_600.0


def plan(prompt: str) -> tuple[float, str]:
    """Return the work time and the reply."""
    word, _, rest = prompt.strip().partition(" ")
    if word.lower() == "slow":
        seconds, _, text = rest.partition(" ")
        try:
            return min(max(float(seconds), 0.0), SLOW_MAX_S), text.upper() or "DONE"
        except ValueError:
            pass
    return 0.0, prompt.strip().upper()


def main() -> None:
    takes_s, answer = plan(sys.stdin.buffer.read().decode())
    time.sleep(takes_s)
    sys.stdout.buffer.write(answer.encode())


if __name__ == "__main__":
    main()
