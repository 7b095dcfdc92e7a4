"""A mock forge's rate limit, with the headers in which each kind of forge states it."""

from collections import Counter

from corral.core.clock import wall_ms


class RateLimiter:
    """A quota of requests in each fixed window, separately for each name such as `graphql`.

    `used` counts by name and window. `others` are the requests of other programs in each window.
    """

    def __init__(self, quota: int, window_s: int, others: int = 0) -> None:
        self.quota = quota
        self.window_s = window_s
        self.others = others
        self.used: Counter[tuple[str, int]] = Counter()

    def count(self, name: str) -> bool:
        """Count a request, and return whether it is allowed."""
        self.used[name, self._find_window()] += 1
        return self._count_all(name) <= self.quota

    def format_headers(self, kind: str, name: str) -> dict[str, str]:
        remaining = max(self.quota - self._count_all(name), 0)
        reset = (self._find_window() + 1) * self.window_s
        if kind == "gitea":  # as Codeberg's proxy does
            return {
                "RateLimit-Policy": f'"baseline";q={self.quota};w={self.window_s}',
                "RateLimit": f'"baseline";r={remaining};t={self.window_s}',
            }
        fields = {"Limit": self.quota, "Remaining": remaining, "Reset": reset}
        if kind == "github":
            fields["Resource"] = name
            return {f"X-RateLimit-{key}": str(value) for key, value in fields.items()}
        fields["Limit"] = self.quota * 60 // self.window_s
        fields["Observed"] = self._count_all(name)
        return {f"RateLimit-{key}": str(value) for key, value in fields.items()}

    def _count_all(self, name: str) -> int:
        return self.used[name, self._find_window()] + self.others

    def _find_window(self) -> int:
        return wall_ms() // 1000 // self.window_s
