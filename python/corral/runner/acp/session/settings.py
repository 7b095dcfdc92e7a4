"""Choose a session's model, effort and mode, and keep the choices and its usage on disk."""

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from corral.core.crashpoints import crashpoint
from corral.core.failures.kinds import Kind
from corral.core.wire.costs import TaskCost
from corral.core.wire.issues import Assignment
from corral.core.wire.status_facts import Failure
from corral.runner import crashpoints
from corral.runner.acp.session import task_terms
from corral.runner.acp.session.mode_locks import ModeLocks
from corral.runner.acp.session.selectors import MODE, MODEL, Selectors
from corral.runner.protocol.messages import PrepareRequest, RunOutcome
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.choices import Choice, escape, find_choice, format_choices
from corral.runner.replies.outcome import AgentError
from corral.runner.spending.task_totals import store_count
from corral.runner.spending.usage import change_payer, take_unreported
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.vendors import modes
from corral.runner.vendors.default import Freedom, Vendor

COST_MAX_MICROS = 10**15
_REPORTED_FALLBACK = "reported_fallback"  # in `choices`
_UNMET_TERMS = Failure(kind=Kind.TASK_TERMS)  # a reason of the task's own, so it does not wait
_HAND_OVER = "hand_over"  # likewise: the one whose model an issue task has taken
_INITIAL_MODEL = "initial_model"  # likewise: the model that the task had before the first one


class SessionSettings:
    """`call` sends a request about the session. Methods raise `AgentError` and `OSError`."""

    def __init__(
        self,
        plan: AcpPlan,
        channel: Channel,
        call: Callable[..., Awaitable[dict[str, Any]]],
        get_vendor: Callable[[], Vendor] = Vendor,
    ) -> None:
        self.selectors = Selectors()
        self.usage: dict[str, Any] = {}
        self._plan = plan
        self._channel = channel
        self._call = call
        self._get_vendor = get_vendor  # it is known once the agent has started
        self._base_mode = ""  # applies until a sender chooses another
        self._initial_mode = ""  # the base mode if the operator stops setting one
        self._choices: dict[str, Any] = {}  # the channel's `choices` record
        self._saved_usage: dict[str, Any] = {}
        self._may_loosen_mode = True
        self._may_have_tasks = False  # whether issue tasks can share the locks
        self._mode_limit = ""  # of an issue task that has moved here from another agent
        self.locks = ModeLocks(channel, self._is_as_strict)

    def set_sender(self, request: PrepareRequest) -> None:
        """Decide changes of the mode for this request's sender from now on."""
        place = self._channel.find_place(request.origin.place)
        sender = _name_sender(request)
        self.locks = ModeLocks(place, self._is_as_strict, sender, admin=request.origin.admin)
        self._may_loosen_mode = not request.origin.mode_changed
        self._may_have_tasks = bool(request.origin.place and self._plan.forges)
        if assignment := request.origin.issue:
            self._mode_limit = assignment.mode_limit

    def start_spending(self, request: PrepareRequest) -> None:
        """Charge this request's sender for what the agent reports from now on."""
        change_payer(self.usage, _name_sender(request))
        self.usage["prompted"] = True
        if self.is_unused:
            self.record_use(is_used=True)

    @property
    def is_unused(self) -> bool:
        """Whether the stored session is known to have had no prompt."""
        return bool(self.usage.get("unused"))

    def record_use(self, *, is_used: bool) -> None:
        self.usage["unused"] = not is_used
        with contextlib.suppress(OSError):
            self._channel.write_record(records.USAGE, self.usage, flush=False)

    def is_payer(self, request: PrepareRequest) -> bool:
        return self.usage.get("payer") == _name_sender(request)

    def read_usage(self) -> dict[str, Any]:
        """Return the current usage, which is only on disk until the agent has started."""
        return self.usage or self._channel.read_record(records.USAGE)

    def add_lost_costs(self, costs: Sequence[TaskCost]) -> None:
        """Add what a dead runner's tasks have spent since it last stored the usage.

        Their own totals tell the producer of that, so no later turn reports it.
        """
        usage = self.read_usage()
        unreported = usage.get("unreported", 0.0)
        if sum(store_count(usage, cost) for cost in costs):
            usage["unreported"] = unreported
            with contextlib.suppress(OSError):
                self._channel.write_record(records.USAGE, usage, flush=False)

    def restore_usage(self) -> None:
        """Call it before the session is loaded, when an agent may already report its total."""
        stored = self._channel.read_record(records.USAGE)
        self.usage = stored | {"restarted": True, "prompted": False, "saved": None}

    async def restore(self, mode: str | None = None) -> list[str]:
        """Select the operator's mode, and then what senders have chosen. Return any notes."""
        self._choices = self._channel.read_record(records.CHOICES)
        initial = self._choices.get("initial_mode") or self.selectors[MODE].current
        mode = mode or self._plan.mode
        self._base_mode = mode or initial
        self._initial_mode = self._base_mode
        if initial and not self._is_as_strict(self._base_mode, initial):
            self._initial_mode = initial
            if "initial_mode" not in self._choices:  # a loaded session is in its last mode
                self._record_choice("initial_mode", initial)
        if not self._is_within_limit(self._base_mode):
            mode = self._base_mode = self._find_mode_within_limit()
        if mode is not None:
            await self._enter_mode(mode)
        if self._may_have_tasks and MODEL not in self._choices:
            self._record_default_model()
        return await self._restore_choices()

    def _record_default_model(self) -> None:
        """Keep its name for the reply to `!issue`, which starts no agent."""
        key = task_terms.name_key("")
        name = task_terms.name_model(self.selectors[MODEL])
        if name != self._choices.get(key, ""):
            self._choices[key] = name
            self._channel.write_record(records.CHOICES, self._choices, flush=True)

    def _is_within_limit(self, mode: str) -> bool:
        limit = self._mode_limit
        if not limit:
            return True
        if not mode:  # an agent without modes decides by itself when it asks
            return not modes.is_read_only(limit)
        return modes.is_within(mode, limit, self._get_vendor())

    def _find_mode_within_limit(self) -> str:
        offered = [choice.value for choice in self.selectors[MODE].choices]
        if mode := task_terms.find_mode_within(self._mode_limit, offered, self._get_vendor()):
            return mode
        raise AgentError(RunOutcome.START_FAILED, task_terms.NO_MODE, failure=_UNMET_TERMS)

    async def take_task_model(self, assignment: Assignment) -> None:
        """Select an issue task's model, once for each hand-over. No other model stands in for it.

        A `!model` in the task's own conversation therefore lasts until the next `!issue`.
        """
        hand_over = f"{assignment.handed_over_s} {assignment.model}"
        is_new = assignment.starts and self._choices.get(_HAND_OVER) != hand_over
        is_lost = assignment.model and MODEL not in self._choices
        if not (is_new or is_lost):
            return
        selector = self.selectors[MODEL]
        initial = self._choices.get(_INITIAL_MODEL) or selector.current
        wanted = assignment.model or initial
        try:
            if wanted != selector.current:
                await self._select(MODEL, wanted)
        except AgentError as error:
            if any(choice.value == wanted for choice in selector.choices):
                raise
            cause = f"it no longer offers the model {wanted}; use `!model`, and then `!issue` again"
            raise AgentError(
                RunOutcome.START_FAILED, cause, error.diagnosis, _UNMET_TERMS
            ) from error
        self._choices.pop(MODEL, None)
        if assignment.model:
            self._choices[MODEL] = assignment.model
        self._choices |= {_HAND_OVER: hand_over, _INITIAL_MODEL: initial}
        self._channel.write_record(records.CHOICES, self._choices, flush=True)

    async def _restore_choices(self) -> list[str]:
        """Select what senders have chosen. Drop each choice that fails, and return a note on it."""
        notes = []
        for category in self.selectors:
            value = self._choices.get(category)
            if value is None:
                continue
            if value == self.selectors[category].current and self.is_permitted(category, value):
                continue
            if not await self._try_select(category, value):
                del self._choices[category]
                self._channel.write_record(records.CHOICES, self._choices, flush=True)
                notes.append(f"The {category} {escape(value)} is no longer available.")
        return notes

    async def replace_unknown_model(self, defaults: Selectors) -> str:
        """Leave a terminal's model that a new session lacks. Return a note if that was needed.

        An adapter runs such a model with guessed limits.
        """
        current = self.selectors[MODEL].current
        default = defaults[MODEL].current
        names = {choice.value: choice.name for choice in defaults[MODEL].choices}
        is_offered = not current or current == default or current in names
        if is_offered or not default or MODEL in self._channel.read_record(records.CHOICES):
            return ""
        problem = f"This agent does not offer the terminal's model, {escape(current)}."
        if not await self._try_select(MODEL, default):
            return f"{problem} Choose another with `!model`."
        name = escape(names.get(default, default))
        return f"{problem} It uses its default model, **{name}**; `!model` lists the others."

    async def leave_unchosen_model(self, folder: Path) -> None:
        """Keep a prompt from a provider that nobody chose."""
        selector = self.selectors[MODEL]
        if self._choices.get(MODEL) == selector.current:
            return
        offered = [choice.value for choice in selector.choices]
        vendor = self._get_vendor()
        change = vendor.review_model(selector.current, offered, self._plan.environment, folder)
        if change is None:
            return
        if not change.model:
            cause = f"{change.problem}; choose a model with `!model`, and send the request again"
            raise AgentError(RunOutcome.START_FAILED, cause)
        await self._select(MODEL, change.model)

    async def enforce_mode(self) -> None:
        """Leave a mode that the agent has entered by itself, if it is not permitted.

        After a fallback, try the automatic mode again, because the model may have changed.
        """
        is_permitted = self.is_permitted(MODE, self.selectors[MODE].current)
        if self._base_mode and (self._has_fallen_back or not is_permitted):
            await self._enter_mode(self._wanted_mode)

    @property
    def reports_fallback(self) -> bool:
        """Whether `take_fallback_note` stands in for the agent's own notice."""
        return any(self._is_automatic(mode) for mode in (self._base_mode, *self._plan.modes))

    def take_fallback_note(self) -> str:
        """Return a note, once, if the agent cannot use its automatic mode."""
        fallback = self.selectors[MODE].current if self._has_fallen_back else ""
        if fallback == self._choices.get(_REPORTED_FALLBACK, ""):
            return ""
        with contextlib.suppress(OSError):  # at worst, the next process repeats the note
            self._record_choice(_REPORTED_FALLBACK, fallback)
        if not fallback:
            return ""
        return (
            f"The mode {escape(self._wanted_mode)} is not available with this model or the agent's "
            f"settings. The agent works in the mode {escape(fallback)}, and asks more often."
        )

    @property
    def _wanted_mode(self) -> str:
        return self._choices.get(MODE) or self._base_mode

    @property
    def _has_fallen_back(self) -> bool:
        """Whether the agent is in a stricter mode in place of the wanted automatic one."""
        current = self.selectors[MODE].current
        wanted = self._wanted_mode
        if current == wanted or modes.is_read_only(current):
            return False
        return self._is_automatic(wanted) and self._is_as_strict(current, wanted)

    def _is_as_strict(self, mode: str, other: str) -> bool:
        return modes.is_as_strict(mode, other, self._get_vendor())

    def _is_automatic(self, mode: str) -> bool:
        return modes.find_freedom(mode, self._get_vendor()) is Freedom.REVIEWED

    def _find_asking_mode(self, instead_of: str) -> str:
        """Return the agent's ordinary mode, if the given one is known to ask less."""
        for choice in self.selectors[MODE].choices:
            is_asking = modes.find_freedom(choice.value, self._get_vendor()) is Freedom.ASKS
            if is_asking and self._is_as_strict(choice.value, instead_of):
                return choice.value
        return ""

    async def _enter_mode(self, mode: str) -> None:
        """Select a mode. If the agent refuses an automatic one, it asks instead."""
        try:
            await self._select(MODE, mode)
        except AgentError as error:
            offered = [choice.value for choice in self.selectors[MODE].choices]
            if self._is_automatic(mode) and (asking := self._find_asking_mode(mode)):
                await self._select(MODE, asking)
            elif offered and mode not in offered:
                cause = (
                    f"the operator has set the mode {mode}, but it has only {', '.join(offered)}"
                )
                raise AgentError(RunOutcome.START_FAILED, cause, error.diagnosis) from error
            else:
                raise

    async def enforce_locks(self) -> str:
        """Return to a stricter mode that somebody has set. Return a note if that was needed."""
        owner, mode = self.locks.find_required_mode()
        if not mode or self._is_as_strict(self.selectors[MODE].current, mode):
            return ""
        offered = any(choice.value == mode for choice in self.selectors[MODE].choices)
        if not (offered and self.is_permitted(MODE, mode)):
            self.locks.drop(mode)
            return ""
        await self._select(MODE, mode)
        self._record_choice(MODE, mode)
        return f"The mode is still {escape(mode)}, as {_mention(owner)} has set it."

    def find_objection(self, mode: str | None = None) -> str:
        """Return why the sender may not change to this mode, or to any other. Empty if they may."""
        owner = self.locks.find_objector(mode)
        if owner is None:
            return ""
        return f"Only {_mention(owner)}, who set this mode, or a room admin can leave it."

    def _record_choice(self, category: str, value: str) -> None:
        self._choices |= {category: value, "initial_mode": self._initial_mode}
        if category == MODEL:
            self._choices[task_terms.name_key(value)] = task_terms.name_model(self.selectors[MODEL])
        self._channel.write_record(records.CHOICES, self._choices, flush=True)

    def is_permitted(self, category: str, value: str) -> bool:
        """A mode decides what the agent asks about, so only the operator's modes are permitted.

        Where senders may choose at all, they may also have the agent ask, as a plan's "yes" does.
        """
        if category == MODE and not self._is_within_limit(value):
            return False
        if category != MODE or value in (self._base_mode, *self._plan.modes):
            return True
        if not value or not self._plan.modes:
            return False
        return value == self._find_asking_mode(self._base_mode)

    async def _select(self, category: str, value: str) -> None:
        method, params = self.selectors.build_request(category, value)
        response = await self._call(method, **params)
        self.selectors[category].current = value
        self.selectors.apply(response)

    async def _try_select(self, category: str, value: str) -> bool:
        if not self.is_permitted(category, value):
            return False
        try:
            await self._select(category, value)
        except AgentError:
            return False
        return True

    async def choose(self, category: str, argument: str) -> tuple[bool, str]:
        """Run `!model`, `!effort` or `!mode`. Return whether the value is set, and the reply."""
        selector = self.selectors[category]
        if not selector.choices:
            return False, f"This agent offers no choice of {category}."
        permitted = [
            choice for choice in selector.choices if self.is_permitted(category, choice.value)
        ]
        choice = find_choice(permitted, argument)
        if choice:
            must_be_strict = category == MODE and not self._may_loosen_mode
            if must_be_strict and not self._is_as_strict(choice.value, selector.current):
                return True, f"The mode stays **{escape(selector.current_name)}**."
            objection = self.find_objection(choice.value) if category == MODE else ""
            if objection:
                return False, objection
            if await self._try_select(category, choice.value):
                return True, self._confirm_choice(category, choice)
            problem = f"The agent refused that {category}. "
        elif not argument.isdecimal() and find_choice(selector.choices, argument):
            problem = f"The operator does not permit that {category}. "
        elif argument:
            problem = f"There is no such {category}. "
        else:
            problem = ""
        current = escape(selector.current_name)
        usage = f"Choose one with `!{category} NAME`, or by its number."
        state = f"{problem}The {category} is **{current}**."
        return False, f"{state}\n\n{format_choices(permitted)}\n\n{usage}"

    def _confirm_choice(self, category: str, choice: Choice) -> str:
        """Store a choice that the agent has accepted, and return the reply."""
        is_locked = False
        if category == MODE:
            is_locked = self.locks.record_choice(choice.value, self._wanted_mode, self._base_mode)
            self._choices.pop(_REPORTED_FALLBACK, None)
        self._record_choice(category, choice.value)
        crashpoint(crashpoints.CHOSEN)
        is_replaced = category == MODE and self._has_fallen_back
        name = self.selectors[MODE].current_name if is_replaced else choice.name
        reply = f"The {category} is now **{escape(name)}**."
        if is_locked and self._may_have_tasks:
            return f"{reply} {task_terms.REACHES_TASKS}"
        return reply

    def take_cost_micros(self) -> int:
        """Return the cost since the last call, in millionths of the agent's currency."""
        if cost := take_unreported(self.usage):
            with contextlib.suppress(OSError):
                self.save()
        return min(round(cost * 1_000_000), COST_MAX_MICROS)

    def save(self) -> None:
        """Store new usage, and follow the agent if it left a choice, as after an approved plan."""
        if self.usage != self._saved_usage:
            self._saved_usage = dict(self.usage)
            self._channel.write_record(records.USAGE, self.usage, flush=False)
        for category, selector in self.selectors.items():
            chosen = self._choices.get(category, selector.current)
            if selector.current in (chosen, ""):
                continue
            if category == MODE and (
                self._has_fallen_back or self.find_objection(selector.current)
            ):
                continue  # the next turn returns to the automatic or locked mode
            if self.is_permitted(category, selector.current):
                if category == MODE:
                    self.locks.lift(selector.current)
                self._record_choice(category, selector.current)


def _name_sender(request: PrepareRequest) -> str:
    return (request.sender or b"").decode(errors="replace")


def _mention(sender: str) -> str:
    return escape(sender) or "another sender"
