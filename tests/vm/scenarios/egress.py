"""Each agent reaches only its own hosts and services, and never sees its API key."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
from datetime import timedelta

NAMES = "a.mock.test b.mock.test api.mock.test xa.mock.test x.cdn.mock.test cdn.mock.test"
API = "corral-api-a_openai"
PROXIES = [API, "corral-api-a_anthropic", "corral-egress-a", "corral-egress-b"]
UNITS = [*PROXIES, "cowboy-a", "cowboy-b", "cowboy-runner-a", "cowboy-runner-b"]
KEY = "secret-[0-9a-f-]{36}"
MODEL = "http://127.0.0.1:11434/"
REFUSED = "curl: (7)"


def send(agent: str, script: str) -> str:
    return machine.succeed(f"corral-vm send {agent} {shlex.quote(script)}").strip()


def reply(agent: str, entry: str) -> dict[str, str]:
    return json.loads(
        machine.wait_until_succeeds(
            f"corral-vm reply {agent} {entry}", timeout=timedelta(minutes=2)
        )
    )


def run(agent: str, script: str) -> str:
    return reply(agent, send(agent, f"({script}) 2>&1; true"))["content"].strip()


def curl(agent: str, arguments: str) -> str:
    return run(agent, f"curl -fsS {arguments}")


def pid(unit: str) -> str:
    return machine.get_unit_property(f"{unit}.service", "MainPID")


def assert_key_is_added() -> None:
    call = '-H "Authorization: Bearer $OPENAI_API_KEY" $OPENAI_BASE_URL/models'
    assert curl("a", call) == "reached"
    key = machine.succeed(f"grep -oE '{KEY}' /run/secrets/api-key")
    last = machine.succeed("tail -n 1 /run/mock/requests")
    assert last == f"api.mock.test /v1/models Bearer {key}", last


def add_network(name: str, prefix: str) -> None:
    """Create a namespace at PREFIX.2 with a web server, whose gateway is this host."""
    server = "python3 -m http.server --directory /var/lib"
    machine.succeed(
        f"ip netns add {name}",
        f"ip link add {name} type veth peer name uplink netns {name}",
        f"ip address add {prefix}.1/24 dev {name} && ip link set {name} up",
        f"ip -n {name} address add {prefix}.2/24 dev uplink && ip -n {name} link set uplink up",
        f"ip -n {name} route add default via {prefix}.1",
    )
    for port in (8080, 8081):
        machine.succeed(f"systemd-run -p NetworkNamespacePath=/run/netns/{name} {server} {port}")
        machine.wait_until_succeeds(f"curl -fsS http://{prefix}.2:{port}/")


with subtest("control: the host reaches every mock name"):
    machine.succeed(f"sed -i '$a 127.0.0.1 {NAMES}' /etc/hosts")
    for unit in UNITS:
        machine.wait_for_unit(f"{unit}.service", timeout=timedelta(minutes=2))
    machine.wait_until_succeeds(f"curl -fsS {MODEL}")
    for name in [*NAMES.split(), "a.mock.test:8443"]:
        machine.succeed(f"curl -fsS --cacert /run/tls.pem https://{name}/")

with subtest("an agent reaches its allowed names and no other"):
    for name in ("a.mock.test", "x.cdn.mock.test"):
        assert curl("a", f"https://{name}/") == "reached"
    for name in ("b.mock.test", "xa.mock.test", "cdn.mock.test", "a.mock.test:8443"):
        assert "403" in curl("a", f"https://{name}/"), name
    assert "403" in curl("a", f"--noproxy '' -x $HTTPS_PROXY {MODEL}")
    assert "403" in curl("a", "--request-target a.mock.test:443 -H Host:b.mock.test $HTTPS_PROXY")
    assert REFUSED in curl("a", "--noproxy '*' https://a.mock.test/")
    assert curl("a", MODEL) == "reached"

with subtest("the kernel would kill a run before its runner"):
    assert run("a", "cat /proc/self/oom_score_adj") == "500"

with subtest("another agent cannot see a run's shared memory"):
    assert run("a", "touch /dev/shm/mine; chmod 644 /dev/shm/mine; ls /dev/shm") == "mine"
    assert run("b", "ls /dev/shm; echo none") == "none"

with subtest("another agent cannot use that allowance"):
    proxy, base_url = run("a", "echo $HTTPS_PROXY $OPENAI_BASE_URL").split()
    assert curl("b", "https://b.mock.test/") == "reached"
    assert "403" in curl("b", "https://a.mock.test/")
    for arguments in (f"-x {proxy} https://a.mock.test/", f"{base_url}/models", MODEL):
        assert REFUSED in curl("b", arguments), arguments
    assert "Permission denied" in run("b", f"stat /run/{API}/socket")
    assert REFUSED in curl("b", "--noproxy '*' https://127.0.0.1:8443/")

with subtest("another agent cannot pose as a host service on [::1]"):
    impostor = "python3 -m http.server --bind ::1 11434"
    inside = "-p NetworkNamespacePath=/run/netns/cowboy-ns"
    machine.succeed(f"systemd-run --unit impostor --uid b {inside} {impostor}")
    machine.wait_until_succeeds("ip netns exec cowboy-ns ss -ltn | grep -F '[::1]:11434'")
    assert curl("a", "http://localhost:11434/") == "reached"
    machine.succeed("systemctl stop impostor")

with subtest("the host forwards the namespace's allowed connections, and nothing else"):
    add_network("wan", "192.0.2")
    add_network("lan", "198.51.100")
    # NixOS's NAT does this.
    machine.succeed("sysctl -w net.ipv4.ip_forward=1")
    assert "Directory listing" in curl("b", "http://192.0.2.2:8080/")
    assert REFUSED in curl("b", "http://192.0.2.2:8081/")
    through = "ip netns exec lan curl -fsS http://192.0.2.2:8080/"
    assert machine.execute(f"{through} --connect-timeout 2")[0] == 28
    machine.succeed("nft delete table ip cowboy", through)

with subtest("doctor lists the connections that the firewall denied"):
    report = machine.execute("corral doctor --timeout 200")[1]
    assert "firewall b" in report, report
    (firewall,) = [line for line in report.splitlines() if "firewall b" in line]
    for denied in ("agents.a.egress", "agents.a.apis.openai", "hostServices.model"):
        assert denied in firewall, report
    assert "127.0.0.1:8443 (services.cowboy.hostServices.unlisted), 192.0.2.2:8081" in firewall

with subtest("the upstream gets the key, and a run cannot find it"):
    assert_key_is_added()
    places = "/etc /run /tmp /var/lib/cowboy* /proc/[0-9]*/environ /proc/[0-9]*/cmdline"
    search = f"env; grep -rsoahE '{KEY}' {places} || true"
    key = machine.succeed(f"grep -oE '{KEY}' /run/secrets/api-key").strip()
    assert key in machine.succeed(search)
    found = run("a", search)
    assert "OPENAI_API_KEY=corral-dummy-key" in found
    assert key not in found

with subtest("the API proxy refuses other paths, TRACE and an untrusted certificate"):
    before = machine.succeed("cat /run/mock/requests")
    assert "403" in curl("a", "--path-as-is $OPENAI_BASE_URL/../admin")
    assert "403" in curl("a", "-X TRACE $OPENAI_BASE_URL/models")
    assert "502" in curl("a", "$ANTHROPIC_BASE_URL/v1/models")
    machine.wait_until_succeeds("journalctl -u corral-api-a_anthropic | grep x509")
    assert machine.succeed("cat /run/mock/requests") == before

with subtest("responses stream; a killed proxy or relay gives a notice and recovers"):
    for victim, url in (
        (API, "$OPENAI_BASE_URL"),
        ("corral-egress-a", "https://a.mock.test"),
        ("corral-relay-api-a_openai", "$OPENAI_BASE_URL"),
    ):
        entry = send("a", f"curl -fsSN {url}/stream -o ~/{victim}")
        machine.wait_until_succeeds(
            f"grep reached /var/lib/cowboy-agents/a/{victim}", timeout=timedelta(minutes=1)
        )
        machine.succeed(f"corral-vm kill {victim}")
        notice = reply("a", entry)
        assert "exit status" in notice["content"], notice
        machine.wait_for_unit(f"{victim}.service")
        assert curl("a", f"--retry 5 --retry-all-errors {url}/models").endswith("reached")

with subtest("doctor lists denials and a rotated key, which the next activation applies"):
    runner, before = pid("cowboy-runner-a"), pid(API)
    machine.succeed("new-secrets api-key")
    report = machine.execute("corral doctor --timeout 200")[1]
    assert "denied in 24 hours: a.mock.test:443 (1)" in report, report
    assert "/run/secrets/api-key changed" in report, report
    machine.succeed("systemctl start multi-user.target")
    machine.wait_until_fails(f"test -e /proc/{before}")
    machine.wait_for_unit(f"{API}.service")
    assert_key_is_added()
    machine.fail(f"journalctl -b -o export | grep -aE '{KEY}'")

with subtest("a rotated credential of the runs restarts only that agent's runner"):
    before = pid("cowboy-runner-b")
    machine.succeed("new-secrets token")
    assert "/run/secrets/token changed" in machine.fail("corral doctor --timeout 200")
    machine.succeed("systemctl start multi-user.target")
    machine.wait_until_fails(f"test -e /proc/{before}")
    token = machine.succeed(f"grep -oE '{KEY}' /run/secrets/token").strip()
    assert token in run("b", "cat $CREDENTIALS_DIRECTORY/token")
    assert pid("cowboy-runner-a") == runner

with subtest("doctor reports a readable API key and a stopped host service"):
    assert "API key" not in report
    machine.succeed("chmod 0755 /run/secrets.d /run/secrets/; chmod 0644 /run/secrets/api-key")
    machine.succeed("systemctl stop mock-upstream")
    report = machine.fail("corral doctor --timeout 200")
    assert "api-key is readable by users other than root" in report, report
    assert "127.0.0.1:11434 is unreachable" in report, report
    machine.succeed("chmod 0700 /run/secrets.d; systemctl start mock-upstream")
    machine.wait_until_succeeds(f"curl -fsS {MODEL}")

with subtest("changed rules reload without a restart"):
    before = pid("corral-egress-a")
    machine.succeed("sed -i 's/^^a/^b/' /etc/cowboy/a/egress.filter")
    machine.succeed("""sed -i '/11434/s/"a"/"b"/' /etc/cowboy/namespace.nft""")
    machine.succeed("systemctl reload corral-egress-a cowboy-ns")
    assert curl("a", "--retry 5 --retry-all-errors https://b.mock.test/").endswith("reached")
    assert "403" in curl("a", "https://a.mock.test/")
    assert curl("b", MODEL) == "reached"
    assert REFUSED in curl("a", MODEL)
    assert (pid("cowboy-runner-a"), pid("corral-egress-a")) == (runner, before)

with subtest("the relays follow a restarted namespace"):
    machine.succeed("systemctl restart cowboy-ns")
    for unit in UNITS:
        machine.wait_for_unit(f"{unit}.service")
    assert_key_is_added()
    machine.fail("journalctl -b _PID=1 | grep 'ordering cycle'")

machine.shutdown()
