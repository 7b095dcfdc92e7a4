"""A mock of Matrix Authentication Service (MAS), in front of a real Synapse in its MAS mode.

It follows MAS's source of August 2026 for password logins, tokens and the approval of a key reset.
It is also the reverse proxy that sends all other requests to Synapse.
"""

import contextlib
import secrets

import aiohttp
from aiohttp import web
from aiohttp.test_utils import TestServer
from yarl import URL

from corral.local.servers.ports import LOOPBACK, free_port

CLIENT = "/_matrix/client/v3"
DEVICE_LIMIT = "This account is at its device limit."
TOKEN_LIFETIME_S = 300


def refuse(status, errcode, text):
    return web.json_response({"errcode": errcode, "error": text}, status=status)


class Mas:
    def __init__(self):
        self.port = free_port()
        self.url = f"http://{LOOPBACK}:{self.port}"
        self.devices_max = 100
        self.is_limiting = False
        self._secret = secrets.token_hex(16)
        self._passwords = {}
        self._sessions = {}  # (access token, refresh token) by (localpart, device id)

    @property
    def synapse_settings(self):
        service = {"enabled": True, "endpoint": self.url, "secret": self._secret}
        return {"matrix_authentication_service": service, "enable_registration": False}

    @contextlib.asynccontextmanager
    async def serve(self, synapse):
        self._synapse = synapse
        app = web.Application()
        app.router.add_get("/.well-known/openid-configuration", self._describe)
        app.router.add_post("/oauth2/introspect", self._introspect)
        app.router.add_post(f"{CLIENT}/login", self._log_in)
        app.router.add_post(f"{CLIENT}/refresh", self._refresh)
        app.router.add_post(f"{CLIENT}/logout", self._log_out)
        app.router.add_route("*", "/_matrix/{path:.*}", self._forward)
        async with (
            aiohttp.ClientSession() as self._http,
            TestServer(app, host=LOOPBACK, port=self.port),
        ):
            yield self

    async def register(self, localpart, password):
        self._passwords[localpart] = password
        await self._tell_synapse("provision_user", localpart, set_displayname=localpart)

    async def approve_reset(self, localpart):
        """What the approval page does, for whoever is signed in to it."""
        await self._tell_synapse("allow_cross_signing_reset", localpart)

    async def _tell_synapse(self, route, localpart, **fields):
        async with self._http.post(
            f"{self._synapse.url}/_synapse/mas/{route}",
            json={"localpart": localpart, **fields},
            headers={"Authorization": f"Bearer {self._secret}"},
        ) as response:
            response.raise_for_status()

    def _find_session(self, token):
        return next((key for key, tokens in self._sessions.items() if token in tokens), None)

    def _issue_tokens(self, session):
        access, refresh = self._sessions[session] = secrets.token_hex(16), secrets.token_hex(16)
        return {
            "access_token": access,
            "refresh_token": refresh,
            "expires_in_ms": TOKEN_LIFETIME_S * 1000,
        }

    async def _describe(self, _):
        return web.json_response(
            {"issuer": self.url, "account_management_uri": f"{self.url}/account/"}
        )

    async def _introspect(self, request):
        session = self._find_session((await request.post())["token"])
        if session is None:
            return web.json_response({"active": False})
        owner = {"username": session[0], "device_id": session[1]}
        return web.json_response({"active": True, "scope": "urn:matrix:client:api:*", **owner})

    async def _log_in(self, request):
        body = await request.json()
        localpart = body["identifier"]["user"].removeprefix("@").partition(":")[0]
        device_id = body.get("device_id") or secrets.token_hex(5)
        if self.is_limiting:
            return refuse(429, "M_LIMIT_EXCEEDED", "Slow down")
        if self._passwords.get(localpart) != body["password"]:
            return refuse(403, "M_FORBIDDEN", "Invalid username/password")
        others = {device for user, device in self._sessions if user == localpart} - {device_id}
        if len(others) >= self.devices_max:
            return refuse(403, "M_FORBIDDEN", DEVICE_LIMIT)
        await self._tell_synapse("upsert_device", localpart, device_id=device_id)
        owner = {"user_id": f"@{localpart}:{self._synapse.server_name}", "device_id": device_id}
        return web.json_response(owner | self._issue_tokens((localpart, device_id)))

    async def _refresh(self, request):
        session = self._find_session((await request.json())["refresh_token"])
        if session is None:
            return refuse(401, "M_UNKNOWN_TOKEN", "No such token")
        return web.json_response(self._issue_tokens(session))

    async def _log_out(self, request):
        session = self._find_session(request.headers["Authorization"].removeprefix("Bearer "))
        if session is None:
            return refuse(401, "M_UNKNOWN_TOKEN", "No such token")
        del self._sessions[session]
        await self._tell_synapse("delete_device", session[0], device_id=session[1])
        return web.json_response({})

    async def _forward(self, request):
        url = URL(self._synapse.url + request.raw_path, encoded=True)
        names = ("Authorization", "Content-Type")
        headers = {name: request.headers[name] for name in names if name in request.headers}
        async with self._http.request(
            request.method, url, headers=headers, data=await request.read()
        ) as response:
            return web.Response(
                status=response.status,
                body=await response.read(),
                content_type=response.content_type,
            )
