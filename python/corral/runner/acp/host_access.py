"""The hosts of one isolated conversation: those that were refused, asked for and granted.

The question is the runner's own, so no mode, allowance or `permissions = "allow"` can answer it.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from corral.core.crashpoints import crashpoint
from corral.core.shapes import as_list, as_object
from corral.runner import crashpoints
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import events
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.questions.approvals import YES_OR_NO, Permission
from corral.runner.acp.questions.open_questions import Questions
from corral.runner.acp.tools.host_server import HOSTS_MAX, REASON_MAX_CHARS
from corral.runner.acp.tools.request_file import RequestFile
from corral.runner.acp.workplace import Workplace
from corral.runner.network import apis, refusals
from corral.runner.network.hosts import Host, parse_hosts
from corral.runner.network.plan import NetworkPlan
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.redaction import Secrets
from corral.runner.storage import records
from corral.runner.vendors.default import HOST_SERVER, CommandFacts

UNASKED_MAX: Final = 2  # answers to one request that needed no person; each starts a turn
SCOPE: Final = "A yes lasts for this conversation, and lets it send data there."
ANSWER: Final = "Answer from the chat system to your request for hosts."


class HostAccess:
    def __init__(
        self,
        network: NetworkPlan,
        plan: AcpPlan,
        workplace: Workplace,
        questions: Questions,
        secrets: Secrets,
    ) -> None:
        self._network = network
        self._plan = plan
        self._workplace = workplace
        self._channel = workplace.channel
        self._questions = questions
        self._secrets = secrets
        self._requests = RequestFile(self._channel.directory / ".corral.hosts")
        self._asked: set[Host] = set()  # during this request, and not granted
        self._refused: list[Host] = []  # taken from the proxy's list, and not yet named
        self._unasked_count = 0

    def describe_server(self) -> dict[str, object]:
        return self._requests.describe_server(HOST_SERVER, "host_server")

    def accept_requests(self) -> None:
        if self._may_ask:
            self._requests.open()

    def end_request(self, transcript: Transcript) -> None:
        self.name_refusals(transcript)
        self._requests.discard()
        self._asked.clear()
        self._unasked_count = 0

    @property
    def _may_ask(self) -> bool:
        return self._network.may_ask and self._plan.permissions != "deny"

    async def follow_up(self, prompt: Prompt, request: PrepareRequest, driver: Driver) -> str:
        """After the agent's turn, ask and give the prompt the answer. Return its stop reason."""
        answer = await self._answer_requests(prompt)
        if answer and prompt.is_cancelled:
            return "cancelled"
        if answer and prompt.follow_up is None:  # otherwise the words of a denial are next
            follow_up = replace(request, prompt=answer.encode(), attachments=None)
            driver.feed(events.FollowUpQueued(follow_up))
        return "end_turn"

    async def _answer_requests(self, prompt: Prompt) -> str:
        if prompt.is_cancelled or prompt.follow_up is not None:
            return ""
        # The agent can write the file itself, so nothing that its tool has checked counts.
        requests = [as_object(request) for request in self._requests.collect()]
        wanted = parse_hosts([text for one in requests for text in as_list(one.get("hosts"))])
        if not (wanted and self._may_ask):
            return ""
        wanted = wanted[:HOSTS_MAX]
        network = self._workplace.narrow_network(self._network)
        reach = apis.find_reach(network, self._plan.command, self._plan.environment)
        granted = self._read_granted()
        missing = [host for host in wanted if not (reach.is_open(host) or host in granted)]
        new = [host for host in missing if reach.can_grant(host) and host not in self._asked]
        if not new:
            self._unasked_count += 1
            return _format_answer(wanted, missing) if self._unasked_count <= UNASKED_MAX else ""

        self._asked.update(new)
        if await self._ask(prompt, new, str(requests[-1].get("reason") or "")):
            names = [str(host) for host in (*granted, *new)]
            self._channel.write_record(records.HOSTS, names, flush=True)
            crashpoint(crashpoints.HOSTS_GRANTED)
            self._refused = self._take_unasked()
            self._asked.difference_update(new)  # a refusal from now on is news
            missing = [host for host in missing if host not in new]
        return _format_answer(wanted, missing)

    def name_refusals(self, transcript: Transcript) -> None:
        """Add a line about refused hosts for which the agent has not asked."""
        unasked = self._take_unasked()
        if unasked and not transcript.is_quiet():
            transcript.add_paragraph(refusals.describe_refusals(unasked, self._read_granted()))

    def _take_unasked(self) -> list[Host]:
        recent = refusals.take_refusals(self._channel.locate_record(records.REFUSED_HOSTS))
        refused = dict.fromkeys([*self._refused, *recent])
        self._refused = []
        return [host for host in refused if host not in self._asked]

    def _read_granted(self) -> list[Host]:
        return parse_hosts(self._channel.read_record(records.HOSTS))

    async def _ask(self, prompt: Prompt, hosts: Sequence[Host], reason: str) -> bool:
        heading = f"Allow the agent to reach {_join(hosts)}?"
        if self._secrets.redact_json(heading) != heading:  # nobody could see what they allow
            return False
        facts = CommandFacts(self._secrets.redact_json(reason)[:REASON_MAX_CHARS], SCOPE)
        permission = Permission({}, asyncio.Future(), YES_OR_NO, heading=heading, facts=facts)
        prompt.actions += 1
        await self._questions.wait_for_answer(permission)
        return permission.allowed.result()


def _format_answer(wanted: Sequence[Host], missing: Sequence[Host]) -> str:
    sentences = [ANSWER]
    if allowed := [host for host in wanted if host not in missing]:
        sentences.append(f"Allowed: {_join(allowed)}.")
    if missing:
        sentences.append(f"Denied: {_join(missing)}. Do not ask again, or look for a way around.")
    return " ".join([*sentences, "Continue the task as far as you can."])


def _join(hosts: Sequence[Host]) -> str:
    return ", ".join(f"`{host}`" for host in hosts)
