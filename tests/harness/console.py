"""A client of `corral console`."""

import http.client
import json
import re
from contextlib import closing
from urllib.parse import urlencode


class Console:
    """Takes the text in which the link was printed."""

    def __init__(self, printed, pid=None):
        self.pid = pid
        match = re.search(r"http://(127\.0\.0\.1:\d+)/\?token=([\w-]+)", printed)
        assert match, printed
        self.link, self.address, self.token = match[0], match[1], match[2]

    def request(self, target, method="GET", **headers):
        """Return the status and the body."""
        with closing(http.client.HTTPConnection(self.address, timeout=120)) as connection:
            connection.request(method, target, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def get(self, name, /, status=200, **query):
        target = f"/api/{name}?{urlencode(query)}"
        got, body = self.request(target, Authorization=f"Bearer {self.token}")
        assert got == status, body
        return json.loads(body)

    def check_files(self):
        """Fetch the page and every file that it names."""
        status, page = self.request(f"/?token={self.token}")
        files = re.findall(r'(?:src|href)="(console\.[^"]+)"', page)
        assert (status, len(files)) == (200, 2)
        assert [self.request(f"/{file}")[0] for file in files] == [200, 200]
