"""A proxy before Synapse that pages as tuwunel 1.9 and continuwuity do.

Their tokens are numbers of one counter, for which Synapse's stream ordering stands in. Paging omits
the event whose number is `from`. `to` counts only if it is the number of an event in that room.
"""

import json
import re

from aiohttp import web
from yarl import URL

EXACT = "exact-"  # marks a `prev_batch`, which is safe on those servers
_POSITION = re.compile(r"s(\d+)(_.*)")


def step_back(position):
    number, rest = _POSITION.fullmatch(position).groups()
    return f"s{int(number) - 1}{rest}"


class CounterPaging:
    """`overruns` counts the `to` that had no effect."""

    def __init__(self, http, synapse_url):
        self._http = http
        self._synapse_url = synapse_url
        self.overruns = 0

    async def forward(self, request):
        url = URL(self._synapse_url + request.raw_path, encoded=True)
        if url.name == "messages":
            url = url.with_query(await self._translate(url, request.headers))
        elif url.name == "sync" and "filter" in url.query:  # a type is compared literally
            url = url.update_query(filter=url.query["filter"].replace('["*"]', "[]"))
        data = await request.read()
        async with self._http.request(
            request.method, url, data=data, headers=request.headers
        ) as response:
            body = await response.read()
        if url.name == "sync" and response.ok:
            body = json.dumps(json.loads(body)).replace(
                '"prev_batch": "', f'"prev_batch": "{EXACT}'
            )
            body = body.encode()
        return web.Response(status=response.status, body=body, content_type=response.content_type)

    async def _translate(self, url, headers):
        query = dict(url.query)
        assert query["dir"] == "b"
        if _POSITION.fullmatch(query.get("from", "")):
            query["from"] = step_back(query["from"])
        elif "from" in query:
            query["from"] = query["from"].removeprefix(EXACT)
        if "to" in query and not await self._is_event_number(url, headers, query["to"]):
            del query["to"]
            self.overruns += 1
        return query

    async def _is_event_number(self, url, headers, position):
        query = {"dir": "b", "from": position, "to": step_back(position)}
        async with self._http.get(url.with_query(query), headers=headers) as response:
            return bool((await response.json()).get("chunk"))
