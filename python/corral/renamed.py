"""Keep released module paths and names working, with a DeprecationWarning.

Modules that moved are listed here, and names that changed in `renamed.txt`. Both are relative to
`corral`. Nothing is imported until an old name is used.
"""

import functools
import importlib
import sys
import warnings
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, FunctionType, MethodType, ModuleType

# If the old module's name is a package today, that package forwards its unknown attributes.
RENAMED = {
    "backup.appendonly": "backup.redis_aof",
    "backup.cli": "overview.backup_commands",
    "backup.ledger": "backup.postgres",
    "backup.making": "backup.create",
    "backup.places": "backup.paths",
    "backup.restoring": "backup.restore",
    "bridge.a2a.caller": "bridge.a2a.client",
    "bridge.a2a.examination": "bridge.a2a.card_checks",
    "bridge.a2a.reading": "bridge.a2a.responses",
    "bridge.a2a.verdict": "bridge.a2a.errors",
    "bridge.a2a.wire": "bridge.a2a.requests",
    "bridge.admission": "bridge.ledger.admission",
    "bridge.appservice.access": "bridge.intake.access",
    "bridge.appservice.addressing": "bridge.intake.addressing",
    "bridge.appservice.answers": "bridge.intake.answers",
    "bridge.appservice.catchup": "bridge.intake.catchup",
    "bridge.appservice.edits": "bridge.intake.edits",
    "bridge.appservice.events": "bridge.intake.events",
    "bridge.appservice.facts": "bridge.intake.facts",
    "bridge.appservice.guests": "bridge.intake.guests",
    "bridge.appservice.history": "bridge.intake.history",
    "bridge.appservice.intents": "bridge.intake.intents",
    "bridge.appservice.invites": "bridge.intake.invites",
    "bridge.appservice.keywords": "bridge.chat.keywords",
    "bridge.appservice.lookups": "bridge.intake.lookups",
    "bridge.appservice.loops": "bridge.intake.loops",
    "bridge.appservice.mentions": "bridge.intake.mentions",
    "bridge.appservice.pipeline": "bridge.intake.pipeline",
    "bridge.appservice.prompts": "bridge.intake.prompts",
    "bridge.appservice.quotes": "bridge.intake.quotes",
    "bridge.appservice.recipients": "bridge.intake.recipients",
    "bridge.appservice.remote_senders": "bridge.intake.remote_senders",
    "bridge.appservice.retries": "bridge.intake.retries",
    "bridge.appservice.room_changes": "bridge.intake.room_changes",
    "bridge.appservice.room_notices": "bridge.intake.room_notices",
    "bridge.appservice.visibility": "bridge.intake.visibility",
    "bridge.audit": "bridge.ledger.audit",
    "bridge.calls": "bridge.worker.submit",
    "bridge.catchup": "bridge.intake.catchup",
    "bridge.cli_card": "bridge.cli.card",
    "bridge.cli_jobs": "bridge.cli.jobs",
    "bridge.controls": "bridge.worker.controls",
    "bridge.coordinator": "bridge.worker.coordinator",
    "bridge.counts": "bridge.ledger.metrics",
    "bridge.database": "bridge.ledger.database",
    "bridge.doctor": "bridge.diagnosis.checks",
    "bridge.doctor.checks": "bridge.diagnosis.checks",
    "bridge.doctor.collect_ledger": "bridge.diagnosis.ledger_facts",
    "bridge.doctor_facts": "bridge.doctor.collect",
    "bridge.events": "bridge.intake.events",
    "bridge.http": "bridge.appservice.server",
    "bridge.identities": "bridge.ids",
    "bridge.intake": "bridge.ledger.admission_plan",
    "bridge.jobs": "bridge.ledger.jobs",
    "bridge.joining": "bridge.intake.invites",
    "bridge.ledger.schedules.settings": "bridge.config.schedule_settings",
    "bridge.libpq_url": "bridge.config.libpq_url",
    "bridge.machine": "bridge.worker.context",
    "bridge.matrix.command_replies": "bridge.intake.command_replies",
    "bridge.matrix.contents": "bridge.matrix.messages",
    "bridge.matrix.news": "bridge.matrix.sync",
    "bridge.matrix.rooms": "bridge.matrix.client",
    "bridge.mentions": "bridge.intake.mentions",
    "bridge.operations": "bridge.ledger.admin",
    "bridge.points": "bridge.crashpoints",
    "bridge.posting": "bridge.worker.send_event",
    "bridge.projection": "bridge.worker.reply",
    "bridge.registration": "bridge.appservice.registration",
    "bridge.replica": "bridge.ledger.leader_lock",
    "bridge.schedules": "bridge.ledger.schedules",
    "bridge.schedules.commands": "bridge.ledger.schedules.commands",
    "bridge.schedules.schedule": "bridge.ledger.schedules.schedule",
    "bridge.schedules.settings": "bridge.config.schedule_settings",
    "bridge.schedules.store": "bridge.ledger.schedules.store",
    "bridge.schedules.texts": "bridge.ledger.schedules.texts",
    "bridge.session": "bridge.ledger.worker_lock",
    "bridge.waiting": "bridge.worker.poll",
    "bridge.webhook_settings": "bridge.config.webhook_settings",
    "bridge.worker": "bridge.worker.dispatch",
    "core.a2a": "core.wire.a2a",
    "core.allocator": "core.system.allocator",
    "core.database": "core.sqlite.files",
    "core.decisions": "core.wire.decisions",
    "core.findings": "core.diagnosis.findings",
    "core.garbage": "core.system.garbage",
    "core.group": "core.sqlite.request",
    "core.httplimits": "core.http.limits",
    "core.httpserver": "core.http.server",
    "core.listing": "core.diagnosis.listing",
    "core.probe": "core.http.probe",
    "core.procfs": "core.system.procfs",
    "core.queries": "core.diagnosis.queries",
    "core.reader": "core.sqlite.reader",
    "core.recurrence": "core.times.recurrence",
    "core.redis": "core.redis.connection",
    "core.redis_settings": "core.redis.settings",
    "core.redisurl": "core.redis.urls",
    "core.released_findings": "core.diagnosis.released_findings",
    "core.sandbox": "core.system.sandbox",
    "core.schedule_requests": "core.wire.schedule_requests",
    "core.sockets": "core.system.sockets",
    "core.sqlite": "core.sqlite.writer",
    "core.weblog": "core.http.error_log",
    "core.wire.account_limits": "core.failures.classifier",
    "cowboy.access": "cowboy.streams.admin_access",
    "cowboy.adapters": "runner.vendors.adapters",
    "cowboy.attachments": "core.wire.attachments",
    "cowboy.book": "cowboy.engine.open_turns",
    "cowboy.cli": "cowboy.cli.common",
    "cowboy.cli_doctor": "cowboy.cli.doctor",
    "cowboy.cli_inspect": "cowboy.cli.explain",
    "cowboy.cli_reply": "cowboy.cli.reply",
    "cowboy.cli_turns": "cowboy.cli.turns",
    "cowboy.columns": "cowboy.engine.rows",
    "cowboy.control": "core.control_socket",
    "cowboy.control_socket": "core.control_socket",
    "cowboy.daemon": "cowboy.daemon.service",
    "cowboy.diagnosis": "cowboy.doctor.checks",
    "cowboy.engine": "cowboy.engine.engine",
    "cowboy.evidence": "cowboy.explain.collect_redis",
    "cowboy.examination": "cowboy.doctor.collect",
    "cowboy.examined": "cowboy.doctor.facts",
    "cowboy.explaining": "cowboy.explain.rules",
    "cowboy.facts": "cowboy.explain.facts",
    "cowboy.gauges": "cowboy.daemon.metrics",
    "cowboy.hostfacts": "cowboy.doctor.collect_host",
    "cowboy.inquiry": "cowboy.daemon.lookup_handlers",
    "cowboy.intake": "cowboy.engine.intake",
    "cowboy.investigate": "cowboy.explain.collect",
    "cowboy.late": "runner.protocol.late",
    "cowboy.machine": "cowboy.engine.machine",
    "cowboy.names": "runner.protocol.names",
    "cowboy.netns": "cowboy.streams.netns",
    "cowboy.operations": "cowboy.daemon.control_handlers",
    "cowboy.outgoing": "cowboy.engine.outgoing",
    "cowboy.points": "cowboy.crashpoints",
    "cowboy.probing": "cowboy.doctor.acl_probe",
    "cowboy.providers": "runner.vendors.providers",
    "cowboy.quiet": "runner.replies.quiet",
    "cowboy.redaction": "runner.replies.redaction",
    "cowboy.redisconn": "cowboy.streams.connection",
    "cowboy.redisops": "cowboy.streams.admin",
    "cowboy.replying": "cowboy.daemon.reply_handlers",
    "cowboy.report": "cowboy.cli.status",
    "cowboy.resubmitting": "cowboy.explain.resubmit",
    "cowboy.runner.acp.approvals": "runner.acp.questions.approvals",
    "cowboy.runner.acp.background": "runner.acp.output.background",
    "cowboy.runner.acp.checkouts": "runner.projects.checkouts",
    "cowboy.runner.acp.choices": "runner.replies.choices",
    "cowboy.runner.acp.crashpoints": "runner.crashpoints",
    "cowboy.runner.acp.diff_run": "runner.runs.diff_run",
    "cowboy.runner.acp.forms": "runner.acp.questions.forms",
    "cowboy.runner.acp.gemini": "runner.vendors.gemini",
    "cowboy.runner.acp.late_output": "runner.acp.output.late_output",
    "cowboy.runner.acp.markdown": "runner.replies.markdown",
    "cowboy.runner.acp.mcp": "runner.acp.tools.mcp",
    "cowboy.runner.acp.process": "runner.supervision.agent_process",
    "cowboy.runner.acp.projects": "runner.projects.projects",
    "cowboy.runner.acp.provenance": "runner.projects.provenance",
    "cowboy.runner.acp.questions": "runner.acp.questions.open_questions",
    "cowboy.runner.acp.request_processes": "runner.acp.work.request_processes",
    "cowboy.runner.acp.run": "runner.runs.acp_run",
    "cowboy.runner.acp.schedule_server": "runner.acp.tools.schedule_server",
    "cowboy.runner.acp.schedule_tool": "runner.acp.tools.schedule_tool",
    "cowboy.runner.acp.session": "runner.acp.session.selectors",
    "cowboy.runner.acp.settings": "runner.acp.session.settings",
    "cowboy.runner.acp.steering_run": "runner.runs.steering_run",
    "cowboy.runner.acp.tools.diffs": "runner.replies.diffs",
    "cowboy.runner.acp.work_run": "runner.runs.work_run",
    "cowboy.runner.acp.workspace": "runner.projects.workspace",
    "cowboy.runner.audio": "runner.voice.audio",
    "cowboy.runner.audio_lengths": "runner.voice.audio_lengths",
    "cowboy.runner.base_run": "runner.runs.base_run",
    "cowboy.runner.book": "runner.active_runs",
    "cowboy.runner.cgroup": "runner.supervision.cgroup",
    "cowboy.runner.configured": "cowboy.runner_plans",
    "cowboy.runner.containment": "runner.supervision.containment",
    "cowboy.runner.directories": "runner.storage.directories",
    "cowboy.runner.domain": "runner.protocol.messages",
    "cowboy.runner.failure_cause": "runner.replies.failure_cause",
    "cowboy.runner.frames": "runner.protocol.frames",
    "cowboy.runner.handoff.run": "runner.runs.handoff_run",
    "cowboy.runner.inherited": "runner.environment",
    "cowboy.runner.orders": "runner.protocol.orders",
    "cowboy.runner.outcome": "runner.replies.outcome",
    "cowboy.runner.plan": "runner.protocol.plan",
    "cowboy.runner.processes": "runner.supervision.processes",
    "cowboy.runner.proof": "runner.supervision.verify_exit",
    "cowboy.runner.protocol": "runner.protocol.messages",
    "cowboy.runner.recovery": "runner.supervision.recovery",
    "cowboy.runner.report": "runner.protocol.report",
    "cowboy.runner.request_parts": "runner.protocol.request_parts",
    "cowboy.runner.restart_lock": "runner.protocol.restart_lock",
    "cowboy.runner.run": "runner.runs.exec_run",
    "cowboy.runner.run_kinds": "runner.runs.kinds",
    "cowboy.runner.spawn": "runner.supervision.spawn",
    "cowboy.runner.spool": "runner.storage.spool",
    "cowboy.runner.store": "runner.supervision.store",
    "cowboy.runner.tamq_client": "runner.runs.tamq_client",
    "cowboy.runner.transcriber": "runner.runs.transcriber",
    "cowboy.runner.transport": "runner.server",
    "cowboy.runner.voice_run": "runner.runs.voice_run",
    "cowboy.runner.voice_texts": "runner.voice.voice_texts",
    "cowboy.runner.wake": "runner.runs.wake",
    "cowboy.runner.watched": "runner.tasks",
    "cowboy.runner_client": "cowboy.daemon.runner_client",
    "cowboy.session": "cowboy.engine.session",
    "cowboy.shapes": "core.shapes",
    "cowboy.store": "cowboy.engine.store",
    "cowboy.system_prompt": "runner.vendors.system_prompt",
    "cowboy.tamqfacts": "cowboy.doctor.collect_tamq",
    "cowboy.tick": "cowboy.engine.tick",
    "cowboy.transport": "cowboy.streams.consumer",
    "cowboy.view": "cowboy.cli.tables",
    "cowboy.view_case": "cowboy.cli.explain_output",
    "cowboy.view_doctor": "cowboy.cli.doctor_output",
    "demo.report": "demo.report.terminal",
    "gateway.doctor": "gateway.doctor.checks",
    "gateway.facts": "gateway.doctor.collect",
    "gateway.figures": "gateway.metrics",
    "gateway.http": "gateway.server",
    "gateway.looking": "gateway.task_queries",
    "gateway.points": "gateway.crashpoints",
    "gateway.redislink": "gateway.redis_connection",
    "gateway.stream": "gateway.relay",
    "gateway.upkeep": "gateway.expiry",
    "local.a2a_agent": "local.testing.a2a_agent",
    "local.a2a_script": "local.testing.a2a_script",
    "local.a2a_tasks": "local.testing.a2a_tasks",
    "local.agent": "local.agents.scripted",
    "local.agents.a2a_script": "local.testing.a2a_script",
    "local.agents.a2a_tasks": "local.testing.a2a_tasks",
    "local.agents.acp_scripted": "local.testing.acp_scripted",
    "local.agents.chat": "chat_agent.main",
    "local.config.git_servers": "runner.planning.git_servers",
    "local.agents.chat_commands": "chat_agent.commands",
    "local.agents.chat_date": "chat_agent.dates",
    "local.agents.chat_encodings": "chat_agent.charsets",
    "local.agents.chat_history": "chat_agent.history",
    "local.agents.chat_message": "chat_agent.message",
    "local.agents.chat_overflow": "chat_agent.overflow",
    "local.agents.chat_reasoning": "chat_agent.reasoning",
    "local.agents.chat_tokens": "chat_agent.tokens",
    "local.agents.chat_vision": "chat_agent.vision",
    "local.agents.chat_waits": "core.failures.waits",
    "local.bridge_stack": "local.stack.bridge",
    "local.checker": "demo.checker",
    "local.checker.evidence": "demo.checker.evidence",
    "local.checker.inbound": "demo.checker.inbound",
    "local.checker.ledger": "demo.checker.ledger",
    "local.checker.mentions": "demo.checker.mentions",
    "local.checker.rules": "demo.checker.rules",
    "local.checker.rules_runs": "demo.checker.rules_runs",
    "local.checker.timings": "demo.checker.timings",
    "local.checker.wakes": "demo.checker.wakes",
    "local.client": "local.servers.redis_client",
    "local.collect": "demo.scenarios.collect",
    "local.demo": "demo.main",
    "local.deployment": "local.stack.cowboy",
    "local.echo_agent": "local.agents.a2a_echo",
    "local.evidence": "demo.checker.evidence",
    "local.faults": "demo.scenarios.faults",
    "local.front": "local.stack.gateway",
    "local.gateway_side": "local.stack.agent_host",
    "local.ledger": "demo.checker.ledger",
    "local.loopback": "local.servers.ports",
    "local.matrix": "local.servers.matrix_client",
    "local.mentions": "demo.scenarios.mentions",
    "local.mentions_model": "demo.checker.mentions",
    "local.model": "demo.checker.inbound",
    "local.page": "demo.report.html_page",
    "local.pilot": "demo.scenarios.live_session",
    "local.pilot_session": "local.agents.reply_session",
    "local.plan": "demo.plan",
    "local.postgres": "local.servers.postgres",
    "local.report": "demo.report",
    "local.report.html_data": "demo.report.html_data",
    "local.report.html_page": "demo.report.html_page",
    "local.report.terminal": "demo.report.terminal",
    "local.rules": "demo.checker.rules",
    "local.rules_runs": "demo.checker.rules_runs",
    "local.run_page": "demo.report.html_data",
    "local.scenarios": "demo.scenarios",
    "local.scenarios.collect": "demo.scenarios.collect",
    "local.scenarios.faults": "demo.scenarios.faults",
    "local.scenarios.live_session": "demo.scenarios.live_session",
    "local.scenarios.mentions": "demo.scenarios.mentions",
    "local.scenarios.wakes": "demo.scenarios.wakes",
    "local.scenarios.webhooks": "demo.scenarios.webhooks",
    "local.scout": "local.agents.uppercase",
    "local.server": "local.servers.process",
    "local.servers": "local.servers.redis",
    "local.session": "local.agents.ack_session",
    "local.stack.plan": "demo.plan",
    "local.stack.workload": "demo.workload",
    "local.supervisor": "local.servers.supervisor",
    "local.synapse": "local.servers.synapse",
    "local.synapse_module": "local.servers.synapse_module",
    "local.tether": "local.servers.tether",
    "local.topology": "local.stack.topology",
    "local.wait": "local.servers.wait",
    "local.wakes": "demo.scenarios.wakes",
    "local.wakes_model": "demo.checker.wakes",
    "local.workload": "demo.workload",
    "overview.main": "main",
    "overview.programs": "programs",
    "tamq.admission": "tamq.storage.admission",
    "tamq.ask": "tamq.cli.connect",
    "tamq.capture": "tamq.daemon.capture",
    "tamq.cli_complete": "tamq.cli.completion",
    "tamq.cli_messages": "tamq.cli.messages",
    "tamq.cli_sessions": "tamq.cli.sessions",
    "tamq.daemon": "tamq.daemon.service",
    "tamq.deliverer": "tamq.delivery.deliverer",
    "tamq.doctor": "tamq.cli.doctor",
    "tamq.host": "tamq.host_config",
    "tamq.intake": "tamq.daemon.send_batcher",
    "tamq.keep": "tamq.cli.keepalive",
    "tamq.lane": "tamq.delivery.endpoint_worker",
    "tamq.operations": "tamq.daemon.handlers",
    "tamq.points": "tamq.crashpoints",
    "tamq.replay": "tamq.cli.replay",
    "tamq.requests": "tamq.protocol.requests",
    "tamq.roster": "tamq.storage.endpoints",
    "tamq.rows": "tamq.storage.rows",
    "tamq.schedule": "tamq.delivery.schedule",
    "tamq.schema": "tamq.protocol.schema",
    "tamq.sessions": "tamq.delivery.open_terminal",
    "tamq.store": "tamq.storage.messages",
    "tamq.terminal.emulator": "tamq.pty_host.emulator",
    "tamq.terminal.heldline": "tamq.pty_host.heldline",
    "tamq.terminal.host": "tamq.pty_host.host",
    "tamq.terminal.points": "tamq.terminal.crashpoints",
    "tamq.terminal.run": "tamq.pty_host.run",
    "tamq.terminal.spawn": "tamq.pty_host.spawn",
    "tamq.terminal.streams": "tamq.pty_host.streams",
    "tamq.transport": "tamq.daemon.server",
    "tamq.wire": "tamq.protocol.frames",
}
# Packages that moved with all their modules, except for those above. The first match wins.
MOVED_PACKAGES = {
    "cowboy.runner.acp.workspaces": "runner.projects",
    "cowboy.runner": "runner",
    "cowboy.vendors": "runner.vendors",
}


def _read_rows() -> dict[str, str]:
    """Return each module's pairs as one text, which takes a fraction of a dictionary's memory."""
    rows: dict[str, str] = {}
    with open(f"{__file__.rpartition('.')[0]}.txt", encoding="ascii") as table:  # noqa: PTH123  pathlib is slow to import
        for row in table:
            if not row[0].isalpha():  # a comment or an empty line
                continue
            module, _, pairs = row.partition(" ")
            rows[module] = f"{rows.get(module, '')} {pairs}"
    return rows


_ROWS = _read_rows()


def _list_renames(module: str) -> dict[str, str]:
    renames = {}
    for pair in _ROWS.get(module, "").split():
        old, _, new = pair.partition("=")
        renames[old] = new
    return renames


def _follow_package(name: str) -> str | None:
    """Return where a module is now, if it has moved along with its package."""
    for old, new in MOVED_PACKAGES.items():
        if f"{name}.".startswith(f"{old}."):
            return new + name.removeprefix(old)
    return None


def _warn(old: str, new: str, stacklevel: int) -> None:
    message = f"corral.{old} has moved to corral.{new}".replace(":", ".")
    warnings.warn(message, DeprecationWarning, stacklevel=stacklevel + 1)


def _locate(module: str, name: str) -> tuple[str, str]:
    """Follow the table to a name's current module and spelling."""
    while new := _list_renames(module).get(name):
        home, _, name = new.rpartition(":")
        module = home or module
    return module, name


def _accept_old_keywords(module: str, target: object) -> object:
    """Wrap a renamed function so that it also takes its parameters by their released names."""
    if not isinstance(target, FunctionType | MethodType):
        return target
    import inspect

    signature = inspect.signature(target)
    old_names = {}
    for old, new in _list_renames(module).items():
        is_parameter = old.startswith("*")
        if is_parameter and new in signature.parameters:
            old_names[new] = old[1:]
    new_names = {old: new for new, old in old_names.items()}

    @functools.wraps(target)
    def call(*args: object, **kwargs: object) -> object:
        return target(*args, **{new_names.get(key, key): value for key, value in kwargs.items()})

    released = [
        parameter.replace(name=old_names.get(name, name))
        for name, parameter in signature.parameters.items()
    ]
    vars(call)["__signature__"] = signature.replace(parameters=released)
    return call if old_names else target


def _forward(module: ModuleType, name: str) -> object:
    """Look up an attribute that `module` had in a release."""
    here = module.__name__.removeprefix("corral.")
    home = here
    # `from package import submodule` asks for the attribute before it imports the submodule.
    if here in RENAMED and not PathFinder.find_spec(name, module.__path__):
        home = RENAMED[here]
    if name == "__all__":  # for `from old import *`
        names = vars(importlib.import_module(f"corral.{home}"))
        public = names.get(name) or [each for each in names if not each.startswith("_")]
        return [*public, *(old for old in _list_renames(home) if old.isidentifier())]
    home, current = _locate(home, name)
    has_moved = home != here or current != name
    if has_moved and not name.startswith("__"):
        names = vars(importlib.import_module(f"corral.{home}"))
        if current in names:
            _warn(f"{here}:{name}", f"{home}:{current}", stacklevel=3)
            return _accept_old_keywords(home, names[current])
    raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")


class _MemberAlias:
    """The released name of a method or attribute. The new one may be a path such as `part.name`."""

    def __init__(self, module: str, owner: str, old: str, new: str) -> None:
        self._old_path = f"{module}.{owner}.{old}"
        self._new_path = f"{module}.{owner}.{new}"
        self._module = module
        self._new = new

    def __get__(self, instance: object, owner: type) -> object:
        _warn(self._old_path, self._new_path, stacklevel=2)
        holder = owner if instance is None else instance
        member = functools.reduce(getattr, self._new.split("."), holder)
        return _accept_old_keywords(self._module, member)

    def __set__(self, instance: object, value: object) -> None:
        _warn(self._old_path, self._new_path, stacklevel=2)
        *parts, name = self._new.split(".")
        setattr(functools.reduce(getattr, parts, instance), name, value)


class _SubclassMember:
    """A method or property that only a subclass has now. `home` is `module:Subclass`."""

    def __init__(self, module: str, owner: str, name: str, home: str) -> None:
        self._old_path = f"{module}.{owner}.{name}"
        self._new_path = f"{home}.{name}"
        self._name = name
        self._home = home

    def __get__(self, instance: object, owner: type) -> object:
        _warn(self._old_path, self._new_path, stacklevel=2)
        module, _, class_name = self._home.partition(":")
        subclass = getattr(importlib.import_module(f"corral.{module}"), class_name)
        return vars(subclass)[self._name].__get__(instance, owner)


class _ForwardingLoader(SourceFileLoader):
    """Load a current module and give it back the names that it lost."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = lambda name: _forward(module, name)
        here = self.name.removeprefix("corral.")
        for path, new in _list_renames(here).items():
            class_name, _, old = path.rpartition(".")
            if class_name:
                class_name = _locate(here, class_name)[1]
                kind = _SubclassMember if ":" in new else _MemberAlias
                alias = kind(here, class_name, old, new)
                setattr(vars(module)[class_name], old, alias)


class _AliasLoader(SourceFileLoader):
    """Make an old module name refer to the new module itself, so that both share their state."""

    def __init__(self, fullname: str, new: str) -> None:
        super().__init__(fullname, __file__)
        self._new = new

    def exec_module(self, module: ModuleType) -> None:
        _warn(self.name.removeprefix("corral."), self._new, stacklevel=2)
        sys.modules[self.name] = importlib.import_module(f"corral.{self._new}")

    def get_code(self, fullname: str) -> CodeType:
        """Serve `python -m OLD_NAME`."""
        new = f"corral.{self._new}"
        source = f"import runpy; runpy.run_module({new!r}, run_name='__main__', alter_sys=True)"
        return compile(source, self.path, "exec")


class _MovedPackageLoader(SourceFileLoader):
    """Serve a moved package as an empty one, whose aliases cannot hide the new one's modules."""

    def exec_module(self, module: ModuleType) -> None:
        if self.name.removeprefix("corral.") in RENAMED:  # it was a module at first
            vars(module)["__getattr__"] = lambda name: _forward(module, name)


def _find_moved(name: str, moved: str) -> ModuleSpec | None:
    """Find a module below a moved package's old name."""
    fullname = f"corral.{name}"
    new = RENAMED.get(name, moved)
    folder = "/".join([__file__.rpartition("/")[0], *moved.split(".")[:-1]])
    found = PathFinder.find_spec(moved.rpartition(".")[2], [folder])
    if found and found.submodule_search_locations:
        return ModuleSpec(fullname, _MovedPackageLoader(fullname, __file__), is_package=True)
    if found or name in RENAMED:
        return ModuleSpec(fullname, _AliasLoader(fullname, new), origin=__file__)
    return None


class Finder:
    """The entry in `sys.meta_path` that serves the table."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        package, _, name = fullname.partition(".")
        if package != "corral":
            return None
        if moved := _follow_package(name):
            return _find_moved(name, moved)
        if not (name in RENAMED or name in _ROWS):
            return None
        spec = PathFinder.find_spec(fullname, path, target)
        # Below the alias of a package, the search finds a moved module's file under its old name.
        if spec and name in RENAMED and not spec.submodule_search_locations:
            spec = None
        if spec is None or spec.origin is None:
            return ModuleSpec(fullname, _AliasLoader(fullname, RENAMED[name]), origin=__file__)
        spec.loader = _ForwardingLoader(fullname, spec.origin)
        return spec
