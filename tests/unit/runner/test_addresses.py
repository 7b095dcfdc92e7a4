"""Names and addresses behind the proxy, on a machine that is only a network namespace."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from corral.runner.network.hosts import Host
from corral.runner.network.plan import Egress, NetworkPlan
from corral.runner.network.relays import rewrite_hosts_file
from corral.runner.sandbox.confinement import Grant, Sandbox, SandboxPlan
from tests.suites import sample_cases

pytestmark = pytest.mark.skipif(not shutil.which("ip"), reason="needs iproute2")
OWN = ("192.88.99.1", "192.88.99.2", "2a00::1")  # all count as public; the second is secondary
MACHINE = """
ip -batch - <<END
link set lo up
link add wan type veth peer name void
link set wan up arp off
link set void up
address add 192.88.99.1/24 dev wan
address add 192.88.99.2/24 dev wan
address add 2a00::1/64 dev wan nodad
END
echo 1 | tee /proc/sys/net/ipv[46]/ip_nonlocal_bind >/dev/null
mount --bind hosts /etc/hosts
"""
# Each response is the address at which its request arrived.
SERVERS = """
import socket, subprocess, sys, threading
def serve(server):
    while True:
        with server.accept()[0] as client:
            client.recv(1000)
            address = client.getsockname()[0].removeprefix("::ffff:")
            client.sendall(f"HTTP/1.0 200 OK\\r\\n\\r\\n{address}\\n".encode())
for port in (80, 5432, 5433):
    server = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
    threading.Thread(target=serve, args=[server], daemon=True).start()
subprocess.run(sys.argv[1:])
"""
CLIENTS = r"""
send() { (exec 3<>/dev/tcp/$1/$2 && cat <<<"${3@E}" >&3 && cat <&3) || echo failed; }
direct() { send $1 $2 hello | tail -1; }
tunnel() { send localhost 61080 "CONNECT $1:80 HTTP/1.1\r\n\r\nhello"; }
plain() { send localhost 61080 "GET http://$1/ HTTP/1.0\r\n\r"; }
"""


@pytest.fixture
def run_on_machine(tmp_path):
    def run(command, hosts, variables):
        (tmp_path / "hosts").write_text("\n".join(["127.0.0.1 localhost", *hosts, ""]))
        without_rights = "setpriv --bounding-set -all,+setfcap"  # which mapping uid 0 needs
        servers = shlex.join([sys.executable, "-ISc", SERVERS])
        script = f'{MACHINE} exec {servers} {without_rights} "$@"'
        argv = ["unshare", "-rnm", "sh", "-ec", script, "sh", *command]
        return subprocess.check_output(argv, cwd=tmp_path, env=variables, text=True)

    return run


@pytest.fixture
def run_isolated(run_on_machine, tmp_path):
    def run(script, allowed, hosts):
        (tmp_path / "granted").write_text('{"hosts": ["granted.test:80"]}')
        network = NetworkPlan(records=tmp_path / "home", hosts=allowed)
        plan = SandboxPlan(home=tmp_path / "home", user_home=tmp_path, network=network)
        plan.home.mkdir()
        grant = Grant(egress=Egress(granted=tmp_path / "granted"))
        command, variables = Sandbox(plan).enclose(
            ["bash", "-c", CLIENTS + script], {b"PATH": os.environb[b"PATH"]}, Path("/"), grant
        )
        return run_on_machine(command, hosts, variables)

    return run


def test_only_exact_hosts_serve_tools_that_ignore_proxies(run_isolated):
    allowed = ("a.test:5432", "b.test:5432", "b.test:80", f"{OWN[0]}:5432", "localhost:80")
    others = ("a.test:5433", "a.test:80", "c.test:5432", f"{OWN[1]}:5432", "localhost:5432")
    script = "".join(f"direct {host.replace(':', ' ')}\n" for host in (*allowed, *others))
    script += "grep CapEff /proc/self/status | cut -f2"
    printed = run_isolated(script, allowed, [f"{OWN[0]} a.test c.test", f"{OWN[1]} b.test"])
    reached = [OWN[0], OWN[1], OWN[1], OWN[0], "127.0.0.1"]
    assert printed.split() == [*reached, *["failed"] * len(others), "0" * 16]


def test_a_relayed_name_loses_its_address_outside():
    text = rewrite_hosts_file("10.0.0.1 DB nas # a\n10.0.0.2 db", {Host("db"): "127.61.0.1"})
    assert text == "127.61.0.1 db\n10.0.0.1 nas\n"


def test_only_an_exact_entry_opens_this_machines_public_address(run_isolated):
    names = {"a.wild.test": OWN[0], "b.wild.test": OWN[1], "granted.test": OWN[2]}
    names |= {"c.wild.test": f"::ffff:{OWN[0]}", "exact.test": OWN[0]}
    printed = run_isolated(
        "".join(f"tunnel {name}\n" for name in names),
        ("*.wild.test:80", "exact.test:80"),
        [f"{address} {name}" for name, address in names.items()],
    )
    assert printed.count("403 Private address") == 4
    assert printed.split()[-1] == OWN[0]


@pytest.mark.suite("ci")
def test_a_neighbours_address_stays_public(run_on_machine):
    code = f"""import sys; sys.path = {sys.path}
from corral.runner.network.policy import is_private
print(is_private("192.88.99.3"), is_private("2a00::3"))"""
    assert run_on_machine([sys.executable, "-c", code], [], None) == "False False\n"


@pytest.mark.suite("full")
@pytest.mark.parametrize(("dead", "live"), [("2a00::", OWN[0]), ("192.88.99.", OWN[2])])
def test_twelve_dead_addresses_do_not_hide_the_other_family(run_isolated, dead, live):
    hosts = [f"{dead}{number} a.test" for number in range(10, 22)]
    printed = run_isolated(
        "tunnel a.test; plain a.test", ("a.test:80",), [*hosts, f"{live} a.test"]
    )
    assert printed.split().count(live) == 2


@pytest.mark.suite("ci")
@pytest.mark.parametrize("address", ["0.0.0.0", "::"])  # noqa: S104
def test_the_agents_server_can_have_the_port_of_an_allowed_host(run_isolated, address):
    server = f"""import socket, subprocess, sys
family, _, _, _, address = socket.getaddrinfo("{address}", 5432)[0]
server = socket.create_server(address, family=family, dualstack_ipv6=len(address) > 2)
client = subprocess.Popen(["bash", "-c", "cat </dev/tcp/127.0.0.1/5432"])
with server.accept()[0] as connection:
    connection.sendall(b"own\\n")
client.wait()
subprocess.run(["bash", "-c", sys.argv[1]])"""
    clients = f"{CLIENTS} direct a.test 5432; direct {OWN[1]} 5432"
    script = shlex.join([os.path.realpath(sys.executable), "-ISc", server, clients])
    allowed = ("a.test:5432", f"{OWN[1]}:5432", *(f"b.test:{port}" for port in range(6000, 6300)))
    printed = run_isolated(script, allowed, [f"{OWN[0]} a.test"])
    assert printed.split() == ["own", OWN[0], OWN[1]]


@pytest.mark.parametrize("has_netlink", sample_cases([False, True], every=2))
def test_without_nftables_a_relay_keeps_the_hosts_port(run_on_machine, has_netlink):
    """Here, the proxy has no rights over the network."""
    code = f"""import socket, sys; sys.path = {sys.path}
from corral.runner.network import binding, listeners
ours, theirs = socket.socketpair()
listeners.send_netfilter(theirs) if {has_netlink} else theirs.send(b".")
listeners.send_sockets(theirs)
endpoints = [("127.61.0.1", 8080)]
(listener,) = binding.bind_listeners(ours, endpoints, binding.plan_spare_ports(endpoints))
print(*listener.getsockname())"""
    assert run_on_machine([sys.executable, "-c", code], [], None) == "127.61.0.1 8080\n"
