"""Find what the author of a schedule may have meant otherwise: a time in its text, or another hour.

Blocking: it may load time zones.
"""

import contextlib
import functools
import itertools
import re
from collections.abc import Iterator
from datetime import datetime
from typing import Final, NamedTuple

from corral.core.times import phrases
from corral.core.times.phrases import CLOCK, COUNT, FORMS, PART, UNIT, WEEKDAY, ZONE_HINT
from corral.core.times.recurrence import (
    ONCE,
    Recurrence,
    RecurrenceError,
    find_zone,
    parse_when,
    parse_whole,
)
from corral.core.wire.schedule_requests import SCHEDULE_PROMPT_MAX_BYTES

QUOTED_MAX: Final = 3

_MONTH = phrases.MONTH.replace("?P<month>", "?:")
_NTH = rf"(?:\d\d?(?:st|nd|rd|th)|(?:\w+ty-)?(?:first|second|{phrases.ORDINAL_WORD.pattern}))"
_DAY = rf"(?:{_NTH}|\d\d?\.?)"
_PERIOD = (
    rf"(?:(?:business |working |work ?|week)?day|week(?:end|night)?|fortnight|month|quarter|year"
    rf"|{PART}|{WEEKDAY})s?"
)
_AMOUNT = rf"(?:{COUNT}|(?:half )?an? |a few |a couple (?:of )?)"
_SPAN = rf"(?:{_AMOUNT}(?:{_PERIOD}|{UNIT})){{1,3}}"
_NO_NOUN = r"(?= ?$|[,.;!?)]| (?:of|at|and|please)\b)"  # "on the 3rd", but not "on the 3rd floor"
# The commonest words of German, French, Spanish, Italian, Portuguese and Dutch.
_FOREIGN_PART = (
    r"abends?|nachmittags?|nachts?|(?:du |ce )?soir|après-midi|(?:de la |da )?(?:tarde|noche|noite)"
    r"|di sera|stasera|pomeriggio|avonds|middags"
)
_FOREIGN_DAY = (
    r"(?:mon|diens|donners|frei|sams|sonn|werk)tags?|mittwochs?|(?:über)?morgen|täglich|jeden tag"
    r"|wöchentlich|(?:lun|mar|mercre|jeu|vendre|same)di|dimanche|demain|tous les jours|lunes|martes"
    r"|miércoles|jueves|viernes|sábado|domingo|mañana|todos los días|domani|amanhã|\w+-feira"
    r"|(?:lune|marte|mercole|giove|vener)dì|sabato|domenica"
    r"|(?:maan|dins|woens|donder|vrij|zater|zon)dag"
)
_ZONE = (
    r"(?:utc|gmt)(?: ?[+-]\d\d?(?::?\d\d)?)?|[ecmp]dt|[cmp]st|ces?t"
    r"|(?-i:[ECMP]T|[BEIJKH]ST|EES?T|A[CEW][SD]T|(?:NZ|AK)[SD]T|SAST|MSK|SGT|HKT|BRT)"
    rf"|(?:eastern|pacific){_NO_NOUN}"
)
_REGIONS = (
    "eastern|central|mountain|pacific|european|(?:east|west) coast|local|my|our|uk|us|nyc?|la"
    "|indian?|japan|china|beijing|german|california"
)
_TIMES: Final = (
    rf"(?:every|each) (?:other |last |{_NTH} )?(?:{_SPAN}|{_PERIOD}|(?:half )?hour|minute|{_NTH})",
    rf"(?:next|this|coming|following) (?:{_PERIOD}|{_MONTH}{_NO_NOUN})",
    rf"(?:once|twice|{COUNT}times) (?:an?|per) (?:{_PERIOD}|hour)|(?:twice|{COUNT}times){_NO_NOUN}",
    rf"(?:in|after|for(?: the next)?) {_SPAN}|{_SPAN} (?:from now|later|from(?= to))",
    (
        rf"(?:end|start|beginning|(?:last|{_NTH}) {_PERIOD}|{_NTH}) of (?:the |each |every |next )?"
        rf"(?:{_PERIOD}|{_MONTH})"
    ),
    rf"(?:{_MONTH} (?:the )?{_DAY}|{_DAY} (?:of )?{_MONTH})(?:,? 20\d\d)?|(?:in|until) {_MONTH}",
    rf"\d{{4}}[-/]\d\d?[-/]\d\d?(?:t{CLOCK}z?)?|\d\d?[./-]\d\d?[./-]20\d\d",
    rf"(?:on|by|until|am) (?:\d\d?[./]\d\d?(?:[./]\d\d)?|(?:the )?{_NTH}{_NO_NOUN})",
    rf"{WEEKDAY}(?:[-\u2013/]{WEEKDAY}){{1,6}}|(?:on|by|until) {WEEKDAY}(?: {PART})?",
    (
        rf"(?:(?!sat\b|sun\b|mon\b){WEEKDAY}s?|(?-i:Sat|Sun|Mon)|(?:day after )?tomm?orr?ow|tmrw?)"
        rf"(?: {PART})?"
    ),
    r"today|tonight|week(?:day|end|night)s?|(?:work ?|working |business |holi)days|eo[dwm]",
    r"(?:on|at|until|before|after) (?:christmas|easter|thanksgiving|new year's)(?: eve| day)?",
    (
        r"(?<!the )(?<!\ba )(?<!my )(?<!our )"
        r"(?:everyday|(?:dai|hour|(?:fort)?night|(?:bi-?)?(?:week|month)|quarter|year|annual)ly)"
    ),
    rf"(?:in the|at) (?:{PART})s?|(?:{PART})s|{CLOCK}|\d\d? o'?clock|at \d\d?{_NO_NOUN}",
    rf"(?<!the )p\.?m{_NO_NOUN}",
    _FOREIGN_PART,
    _FOREIGN_DAY,
)
_LEAD = (
    "(?:on|at|in|the|by|from|starting|until|till|before|after|between|except|excluding|skip|not"
    "|never|unless|last|since)"
)
# Unlike a noun, these words can follow a time: "daily to stretch", but not "the daily report".
_ENDS_TIME: Final = re.compile(
    r"$|[^\w ]| \W| (?:a|about|after|an|and|as|at|before|but|by|for|from|how|i|if|in|instead|it"
    r"|me|my|of|on|only|or|our|please|so|that|the|then|to|too|until|us|using|via|we|what|when"
    r"|whether|with|you)\b",
    re.IGNORECASE,
)
_ARTICLE: Final = "(?:the|an?|my|our|your)"
_LATE: Final = rf"(?i)\b(?:(?:afternoon|evening|(?:to)?night)s?|p\.?m|{_FOREIGN_PART})\b"


class Notes(NamedTuple):
    """Markdown for a confirmation. Either may be empty."""

    unread: str
    hours: str

    def add_to(self, confirmation: str) -> str:
        paragraphs = (self.unread, self.hours, confirmation)
        return "\n\n".join(paragraph for paragraph in paragraphs if paragraph)


class Reading(NamedTuple):
    """One way to read a request. A colon ends the time in `text`, so it has no other meaning."""

    text: str
    recurrence: Recurrence
    first_at: datetime

    def describe(self) -> str:
        instant = self.recurrence.format_instant(self.first_at)
        if self.recurrence.rule == ONCE:
            return f"once, on {instant}"
        return f"{self.recurrence.describe()}, first on {instant}"


class Doubt(NamedTuple):
    """A request that names two times. The first reading takes the time at its start.

    `hint` says how to write the other time, if no reading has it.
    """

    problem: str
    readings: list[Reading]
    hint: str


class _Mention(NamedTuple):
    """Words that name a time, and their place in the text."""

    words: str
    start: int
    end: int


def find_doubt(text: str, now: datetime, time_zone: str) -> Doubt | None:
    """Check a request of the form `WHEN TASK`. Raises `RecurrenceError` if WHEN is invalid."""
    _, _, task = parse_when(text, now, time_zone)
    when = text.rstrip().removesuffix(task).strip()
    if when.endswith(":") or re.match(r":\s", task):  # `:tada:` is part of the task
        return None
    rivals = _find_rivals(when, task, now, time_zone)
    if not rivals:
        return None
    readings = [_read(" ".join(phrases.split_clauses(when)), task, now, time_zone)]
    if together := _move_into_time(when, task, rivals, now, time_zone):
        others = [together]
    else:
        moved = (_move_into_time(when, task, [rival], now, time_zone) for rival in rivals)
        others = [reading for reading in moved if reading]
    hint = "" if others else _explain_form(when, rivals, now, time_zone)
    return Doubt(f"the text names a time too, {_quote(rivals)}", readings + others, hint)


def _read(when: str, task: str, now: datetime, time_zone: str) -> Reading:
    text = f"{when}: {task}"
    recurrence, first_at, _ = parse_when(text, now, time_zone)
    return Reading(text, recurrence, first_at)


def _move_into_time(
    when: str, task: str, rivals: list[_Mention], now: datetime, time_zone: str
) -> Reading | None:
    """Return the reading in which these words belong to the time, if it is valid and new."""
    words = " ".join(rival.words for rival in rivals)
    # The parser refuses these as unclear. A reading may guess, because it shows its date.
    words = re.sub(rf"(?i)^by |\b(?:next|coming) (?={WEEKDAY}\b)", "", words)
    words = re.sub(r"(?i)^next week$", "in 1 week", words)
    timing = parse_whole(when, now, time_zone)
    _, first_at = timing
    merged = _merge_times(when, words, now, time_zone)
    if merged is None and phrases.split_phrase(when)[0].given == {"delay"}:
        # "In 2h" has no time of day that could be combined with a day.
        clock = f"at {first_at.astimezone(find_zone(time_zone)):%H:%M}"
        merged = _merge_times(clock, words, now, time_zone)
    if merged is None or parse_whole(merged, now, time_zone) == timing:
        return None
    for rival in reversed(rivals):
        before, after = task[: rival.start], task[rival.end :]
        if before[-1:] + after[:1] in ("()", '""'):
            before, after = before[:-1], after[1:]
        task = before.rstrip(" ,") + after
    task = re.sub(r"^(?:[ ,;.]|:(?!\S))+", "", task).strip()
    if not task:
        return None
    return _read(" ".join(phrases.split_clauses(merged)), task, now, time_zone)


def find_misreads(when: str, task: str, now: datetime, time_zone: str) -> Notes:
    """Word the notes on a schedule whose valid time `when` was given apart from its task."""
    unread = ""
    if rivals := _find_rivals(when, task, now, time_zone):
        verb = "was" if len(rivals) == 1 else "were"
        unread = f"{_quote(rivals)} {verb} not read as the time."
    return Notes(unread, describe_hours(when, task))


def describe_hours(when: str, task: str) -> str:
    """Say in words which half of the day a time such as `5:30` is in.

    A leading zero marks the 24-hour clock, unless the task names a later part of the day.
    """
    phrase, _ = phrases.split_phrase(when)
    if phrase.day_part:
        return ""
    sentences = []
    for clock in phrase.clocks or ():
        hour = phrases.parse_clock(clock, None).hour
        names_half_of_day = not clock[-1].isdigit()  # "9am", "noon"
        is_24_hour = clock.startswith("0") and not re.search(_LATE, task)
        if names_half_of_day or is_24_hour or not 1 <= hour <= 12:
            continue
        if hour == 12:
            sentences.append(f"It runs at {clock} at midday. For the night, write `{clock}am`.")
        else:
            later = "afternoon" if hour < 6 else "evening"
            sentences.append(f"It runs at {hour:02}:{clock.partition(':')[2]} in the morning.")
            sentences.append(f"For the {later}, write `{clock.lstrip('0')}pm`.")
    return " ".join(sentences)


def _quote(rivals: list[_Mention]) -> str:
    return " and ".join(f'"{rival.words}"' for rival in rivals)


def _explain_form(when: str, rivals: list[_Mention], now: datetime, time_zone: str) -> str:
    if re.search(rf"\b(?:{_build_zone_pattern()})\b", _quote(rivals), re.IGNORECASE):
        example = _merge_times(when, "Europe/Berlin", now, time_zone) or "at 9am Europe/Berlin"
        return f"Otherwise {ZONE_HINT}, as in `{example}`."
    return f"Otherwise write the whole time before the text, like {FORMS}."


def _find_rivals(when: str, task: str, now: datetime, time_zone: str) -> list[_Mention]:
    """Return the first few times in `task` that compete with `when`."""
    rivals = (
        mention
        for mention in _find_times(task[:SCHEDULE_PROMPT_MAX_BYTES])
        if _competes(when, mention.words.lower(), task[: mention.start], now, time_zone)
    )
    return list(itertools.islice(rivals, QUOTED_MAX))


def _competes(when: str, words: str, before: str, now: datetime, time_zone: str) -> bool:
    """Whether the words, which follow `before`, could change when the schedule runs."""
    recurrence, first_at = parse_whole(when, now, time_zone)
    if recurrence.rule == ONCE:
        # These say how long or how often the one run works, or what it covers.
        if re.fullmatch(
            rf"for (?:half )?{_AMOUNT}(?![wd]){UNIT}|twice|{COUNT}times"
            r"|this (?:week|month|quarter|year)",
            words,
        ):
            return False
        zone = find_zone(recurrence.time_zone)
        if words == "today":
            return first_at.astimezone(zone).date() != now.astimezone(zone).date()
    else:
        # These count from each run, as in "the agenda for tomorrow".
        is_subject = before.lower().split()[-1:] in (["for"], ["about"], ["of"])
        if words == "today" or (is_subject and words in ("tomorrow", "tonight")):
            return False
        # A weekly run cannot be limited to "this week", so that is its subject.
        if re.fullmatch(r"(?:this|next) (?:week|month)", words):
            return (recurrence.shortest_gap_s(first_at) or 0) <= 6 * phrases.UNITS_S["d"]
    merged = _merge_times(when, words, now, time_zone)
    if merged is None:
        return True
    other, other_first_at = parse_whole(merged, now, time_zone)
    # Only a rule by the clock has later runs that depend on its zone.
    is_same_rule = other == recurrence or (
        other.rule == recurrence.rule and "cron" not in other.rule
    )
    return not is_same_rule or other_first_at != first_at


def _find_times(task: str) -> Iterator[_Mention]:
    """Yield the words that name a time, other than a past one, one in code, or part of a name."""
    # The patterns expect single spaces. `offsets` leads from `prose` back to the task.
    offsets = [match.start() for match in re.finditer(r"\S|\s+", task)] + [len(task)]
    prose = re.sub(r"\s+", " ", task.replace("\u2019", "'"))
    prose = re.sub(r"`++[^`]*+`++", lambda code: "`" * len(code[0]), prose)
    for match in _compile_times().finditer(prose):
        words = match[0].rstrip(".")
        is_past = re.match(r"(?i)(?:from )?last \w+$|since ", words)
        ends_line = "\n" in task[offsets[match.end() - 1] :][:2]
        if not is_past and (ends_line or not _describes_noun(match)):
            yield _Mention(words, offsets[match.start()], offsets[match.start() + len(words)])


def _describes_noun(match: re.Match[str]) -> bool:
    """Whether a time only describes the next word: "weekly report", "the Friday release"."""
    if _ENDS_TIME.match(match.string, match.end()):
        return False
    if re.fullmatch(r"(?i)[\w-]+ly", match[0]) and not re.fullmatch(_MONTH, match[0].lower()):
        return True
    has_article_before = re.search(rf"(?i)\b{_ARTICLE} $", match.string[: match.start()])
    has_article = re.fullmatch(rf"(?i)(?:\w+ )?the (?!{PART})[\w:]+(?: \d+)?", match[0])
    return bool(has_article_before or has_article)


@functools.cache
def _build_zone_pattern() -> str:
    areas = "|".join(sorted({name.partition("/")[0] for name in phrases.list_zones()} - {"etc"}))
    cities = "|".join(re.escape(city.replace("_", " ")) for city in sorted(phrases.list_cities()))
    return (
        rf"(?:{areas})(?:/[\w+-]{{1,30}}){{1,2}}"
        rf"|(?:{_REGIONS}|{cities}) (?:standard |daylight |summer )?time(?: ?zone)?|{_ZONE}"
    )


@functools.cache
def _compile_times() -> re.Pattern[str]:
    """Adjacent times are one match. A possessive, or a part of a file's name, is none."""
    any_time = "|".join([*_TIMES, _build_zone_pattern()])
    time = rf"(?:{_LEAD} ){{0,3}}(?:{any_time})(?!\w|['./:-]\w)"
    return re.compile(rf"(?<![\w./:=-])(?=\w)(?:(?:,? (?:and |to )?)?{time}){{1,8}}", re.IGNORECASE)


def _merge_times(when: str, words: str, now: datetime, time_zone: str) -> str | None:
    """Return a valid time that has `words`, and as many of the clauses of `when` as possible."""
    clauses = phrases.split_clauses(when)
    recurrence, _ = parse_whole(when, now, time_zone)
    if recurrence.rule != ONCE:  # it still repeats, but on that day
        words = re.sub(rf"(?i)^(?:on )?(?={WEEKDAY}\b)", "every ", words)
    for count in range(len(clauses), -1, -1):
        for kept in itertools.combinations(clauses, count):
            merged = " ".join([*kept, words]).replace("`", '"')
            with contextlib.suppress(RecurrenceError):
                parse_whole(merged, now, time_zone)
                return merged
    return None
