"""`https:` agents with trusted and untrusted certificates."""

import contextlib
import ssl
import subprocess
import sys

import pytest
from aiohttp import web

from corral.local.stack.topology import base_environment
from corral.local.testing.a2a_agent import Options, Server
from corral.local.testing.a2a_tasks import Agent
from tests.harness.a2a.peers import sdk_python
from tests.harness.commands import run_command

# In the SDK's environment, which has a library for certificates. Arguments: folder, name.
MAKE = """
import datetime, ipaddress, pathlib, sys
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

folder, host = pathlib.Path(sys.argv[1]), ipaddress.ip_address(sys.argv[2])
key = ec.generate_private_key(ec.SECP256R1())
name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "made up")])
now = datetime.datetime.now(datetime.timezone.utc)
made = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
made = made.serial_number(1).not_valid_before(now - datetime.timedelta(days=1))
made = made.not_valid_after(now + datetime.timedelta(days=1))
made = made.add_extension(x509.SubjectAlternativeName([x509.IPAddress(host)]), False)
made = made.add_extension(x509.BasicConstraints(ca=True, path_length=None), True)
cert = made.sign(key, hashes.SHA256())
(folder / "cert.pem").write_bytes(cert.public_bytes(serialization.Encoding.PEM))
(folder / "key.pem").write_bytes(key.private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
"""
# A process of its own: which issuers are trusted is decided once in a process.
ASK = """
import asyncio, sys
from corral.core.imports import hide_ca_bundle
with hide_ca_bundle():  # as in `a2a-bridge run`
    from corral.bridge.a2a.agents import HttpAgents
from corral.bridge.a2a.target import Target
from corral.bridge.ports import Submission

async def main():
    found = HttpAgents({"a": Target("a", sys.argv[1])})
    print(await found.send(Submission("a", "m", "c", None, "echo hi", "@u:x")))
    await found.close()

asyncio.run(main())
"""


@contextlib.asynccontextmanager
async def serving(folder):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "cert.pem", folder / "key.pem")
    agent = Agent(folder / "effects")
    runner = web.AppRunner(Server(agent, Options()).app(), access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
        yield f"https://127.0.0.1:{runner.addresses[0][1]}/"
    finally:
        await runner.cleanup()
        agent.close()


async def send_in_subprocess(url, trusted):
    trust = {"SSL_CERT_FILE": str(trusted)} if trusted else {}
    ended = await run_command(sys.executable, "-P", "-c", ASK, url, env=base_environment() | trust)
    return ended.out.strip()


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("host", "trusted", "answer"),
    [
        ("127.0.0.1", True, "Task("),
        ("127.0.0.1", False, "NotSent(code='a2a_tls'"),
        ("127.0.0.2", True, "NotSent(code='a2a_tls'"),
    ],
    ids=["trusted", "unknown issuer", "another name"],
)
async def test_certificates(tmp_path, host, trusted, answer):
    subprocess.run([sdk_python("1"), "-P", "-c", MAKE, tmp_path, host], check=True)
    async with serving(tmp_path) as url:
        output = await send_in_subprocess(url, tmp_path / "cert.pem" if trusted else None)
    assert output.startswith(answer)
