"""The real Claude and Codex adapters' failures are reported as what they are."""

import contextlib
from datetime import UTC, datetime, timedelta

import pytest

from corral.core.failures.kinds import Kind
from corral.core.failures.texts import CAUSES
from corral.core.wire.released_texts import find_reset
from corral.runner.acp.output.passages import quote_remarks
from corral.runner.acp.output.transcript import CUT_OFF
from tests.agents.test_turns import CLAUDES, PRESETS, share_channels
from tests.contract.agents import AgentChannel, files_of, house_with
from tests.harness.agents.lab import (
    OPENCODES,
    SUBSCRIPTION,
    AgentLab,
    find_acp_command,
    find_preset,
    write,
)

ZONE = "Asia/Kolkata"


@contextlib.asynccontextmanager
async def open_chat(lab, agent):
    command = lab.command("env", *SUBSCRIPTION, f"TZ={ZONE}", *find_acp_command(agent))
    runner = PRESETS[find_preset(agent)].runner.model_dump() | {
        "command": command,
        "environment": {"TZ": ZONE},
    }
    async with house_with(runner) as house:
        share_channels(house.deployment, lab)
        await house.start()
        yield AgentChannel(house)


@pytest.fixture
def lab():
    with AgentLab() as started:
        with (started.home / ".codex/config.toml").open("a") as config:
            for kind in ("request", "stream"):
                config.write(f"model_providers.scripted.{kind}_max_retries = 0\n")
        yield started


@pytest.mark.parametrize("agent", [*CLAUDES, "codex", "claude-nixpkgs", "codex-nixpkgs"])
async def test_a_usage_limit_is_reported_with_its_reset_time(lab, agent):
    async with open_chat(lab, agent) as chat:
        for hours in (120, 2):  # in a new process, and then in one that has answered
            reset = datetime.now(UTC).replace(second=20, microsecond=0) + timedelta(hours=hours)
            with lab.usage_limit(reset.timestamp()):
                notice = (await chat.say("go")).content.decode()
            assert find_reset(notice) == reset + timedelta(seconds=40), notice
            assert "credit" not in notice
            assert b"back" in (await chat.say("SAY{{back}}")).content


@pytest.mark.parametrize("agent", ["claude", "codex", "gemini"])
async def test_a_broken_stream_does_not_run_into_its_retry(agent):
    with AgentLab() as lab:
        async with open_chat(lab, agent) as chat:
            reply = await chat.say("BREAK{{```sh\nrm -rf ./bu}} SAY{{Here is the script}}")
    fragment = f"```sh\nrm -rf ./bu\n```\n\n{CUT_OFF}"
    expected = {
        "claude": "Here is the script",
        "codex": f"Here is the script\n\n{quote_remarks(fragment)}",
        "gemini": f"{fragment}\n\nHere is the script",
    }
    assert reply.content.decode() == expected[agent]


async def test_claudes_question_and_link_follow_its_shell_to_another_folder(lab):
    async with open_chat(lab, "claude") as chat:
        steps = 'RUN{{d=web; mkdir $d; cd "$d"}} NEXT RUN{{printf hi >a.txt}} THEN{{[a](a.txt)}}'
        question = await chat.answer(await chat.say(steps), "yes")
        assert b"Folder: `web`" in question.content
        assert files_of(await chat.answer(question, "yes")) == {"a.txt": b"hi"}


async def test_codexs_warning_follows_its_first_answer(lab):
    config = lab.home / ".codex/config.toml"
    config.write_text(f'model = "unlisted"\n{config.read_text()}')
    async with open_chat(lab, "codex") as chat:
        reply = await chat.say("SAY{{Paris}}")
        assert (await chat.say("SAY{{Rome}}")).content == b"Rome"
    assert reply.content.startswith(b"Paris\n\n(Warning from the agent: ")


@pytest.mark.parametrize("agent", ["claude", "codex", "gemini", *OPENCODES])
async def test_a_model_that_returns_nothing_is_a_failure(lab, agent):
    async with open_chat(lab, agent) as chat:
        failed = await chat.say("EMPTY{{}}")
        assert failed.outcome == "agent_error"
        assert CAUSES[Kind.EMPTY_RESPONSE] in failed.content.decode()
        assert (await chat.say("SAY{{back}}")).content == b"back"


@pytest.mark.parametrize(
    ("agent", "refusal", "cause"),
    [
        ("claude", "HTTP429 ERROR{{Extra usage is required for long context.}}", "extra usage"),
        ("codex", "HTTP429 CODE{{project_spend_limit_exceeded}}", "spend limit"),
        ("claude", "HTTP429 AFTER90 ERROR{{Over its monthly usage threshold.}}", "higher tier"),
        ("claude", "HTTP413", "too large"),
        ("opencode-2", "HTTP402 ERROR{{Insufficient credits}}", "out of credit"),
        ("opencode-2", "HTTP400 ERROR{{The model x does not exist}}", "!model"),
        ("codex", "HTTP502 ERROR{{certificate_invalid}}", "TLS certificate"),
        ("codex", "HTTP400 CODE{{cyber_policy}} ERROR{{Possible cybersecurity risk.}}", "policy"),
        ("codex", "HTTP400 ERROR{{Your organization must be verified.}}", "verified organisation"),
        ("gemini", "HTTP404 ERROR{{This model is no longer available to new users.}}", "!model"),
        ("codex", "HTTP400 CODE{{invalid_encrypted_content}}", "!handoff back"),
        ("gemini", "HTTP429 ERROR{{It has exceeded its monthly spending cap.}}", "spend limit"),
    ],
)
async def test_an_error_that_waiting_cannot_cure_is_named(lab, agent, refusal, cause):
    async with open_chat(lab, agent) as chat:
        failed = await chat.say(refusal)
    assert failed.outcome == "agent_error"
    assert cause in failed.content.decode()
    assert b"later" not in failed.content


@pytest.mark.parametrize("agent", ["claude", "codex", "opencode-2"])  # the others end as usual
async def test_the_output_limit_is_named_and_the_cut_answer_is_kept(lab, agent):
    async with open_chat(lab, agent) as chat:
        notice = (await chat.say("CUT{{}}")).content
    assert b"output limit cut off its answer; ask it to continue" in notice
    assert b"half an answ" in notice


async def test_codexs_link_to_a_line_reads_as_a_relative_path(lab):
    async with open_chat(lab, "codex") as chat:
        printed = (await chat.say("RUN{{echo AT=$PWD=}}")).content.decode()
        link = f"[cart.py]({printed.split('=')[1]}/src/cart.py:2)"
        assert (await chat.say(f"SAY{{{{{link}}}}}")).content == b"`src/cart.py:2`"


async def test_claudes_compaction_is_reported_as_it_ended(lab):
    async with open_chat(lab, "claude") as chat:
        await chat.say("SAY{{one}}")
        await chat.say("SAY{{two}}")
        failed = await chat.say("/compact keep HTTP404")
        assert failed.outcome == "failed"
        assert b"could not compact" in failed.content
        assert b"compacted the conversation" in (await chat.say("/compact")).content


@pytest.mark.parametrize("agent", ["codex", "codex-nixpkgs"])  # only the first sends an error
async def test_a_cut_connection_or_an_outage_of_codex_can_be_retried(lab, agent):
    async with open_chat(lab, agent) as chat:
        for status, kind in ((0, Kind.UNREACHABLE), (529, Kind.SERVER), (429, Kind.RATE_LIMIT)):
            with lab.outage(status):
                failed = await chat.say("go")
            assert CAUSES[kind] in failed.content.decode()
        failed = await chat.say("BREAK{{half}} SAY{{whole}}")
        assert CAUSES[Kind.UNREACHABLE] in failed.content.decode()
        assert b"disconnected" not in failed.content
        failed = await chat.say("HTTP404 ERROR{{nothing here}}")
        assert CAUSES[Kind.UNREACHABLE] not in failed.content.decode()


async def test_codexs_server_and_model_errors_are_failures(lab):
    async with open_chat(lab, "codex") as chat:
        for text, cause in {
            "HTTP500": b"overloaded or failing",
            "HTTP400 ERROR{{The 'x' model is not supported}}": b"choose another with !model",
        }.items():
            failed = await chat.say(text)
            assert failed.outcome == "agent_error"
            assert cause in failed.content
        assert (await chat.say("SAY{{unexpected status 500}}")).outcome == "completed"


@pytest.mark.parametrize(("agent", "command"), [("claude", "/context"), ("codex", "/status")])
async def test_a_sentence_that_starts_with_a_command_reaches_the_model(lab, agent, command):
    login = lab.home / ".codex/auth.json"
    write(login, {"OPENAI_API_KEY": "personal"})
    async with open_chat(lab, agent) as chat:
        for name in ("/healthz", "/logout", command):
            await chat.say(f"{name} returns 500, fix it")
            assert lab.prompts(f"{name} returns 500, fix it")
        assert b"Model" in (await chat.say(command)).content
    assert login.exists()
