"""Remove a model's reasoning from its reply, for servers that leave it in."""

import re

# Also with a vendor's affix, as in <seed:think> and <ifm|think_fast>.
_REASONING_TAG = re.compile(
    r"</?((?:\w+[:|_])?think(?:_fast|_faster|:\w+)?|thinking|thoughts?|reasoning)>", re.IGNORECASE
)
_REASONING_MARKERS = {
    "[THINK]": "[/THINK]",  # Mistral
    "◁think▷": "◁/think▷",  # Kimi
    "<|open|>think<|sep|>": "<|close|>think<|sep|>",  # Kimi K3
    "<|channel>thought": "<channel|>",  # Gemma 4
    "<unused94>thought": "<unused95>",  # MedGemma
    "<|START_THINKING|>": "<|END_THINKING|>",  # Cohere
    "<|inner_prefix|>": "<|inner_suffix|>",  # Apertus
    "<|begin_of_thought|>": "<|end_of_thought|>",
    "<|channel|>analysis": "<|channel|>final<|message|>",  # gpt-oss
    "to=self<|message|>": "to=user<|message|>",  # Muse
    "<|content_thinking|>": "<|content_text|>",  # Inkling
    "Here are my reasoning steps:": "[BEGIN FINAL RESPONSE]",  # Apriel
    "Here is my thought process:": "Here is my response:",  # Granite 3.2
}
_ROLE = re.compile(r"\A\s*(<\|start\|>assistant|<\|message_model\|>)?\s*")
_ANSWER_START = re.compile(
    r"\A\s*(<\|(START_(RESPONSE|TEXT)|begin_of_solution|content_text)\|>"
    r"|<\|open\|>response<\|sep\|>|(<\|channel\|>final|to=user)<\|message\|>)\s*"
)
_ANSWER_END = re.compile(
    r"(<\|(END_(RESPONSE|TEXT)|end_of_solution|end_message|return|end|eot)\|>\s*"
    r"|<\|close\|>\w+<\|sep\|>\s*|\[END FINAL RESPONSE\]\s*){1,3}\Z"
)
_ANSWER_ELEMENT = re.compile(r"<(answer|response)>((?:(?!</\1>).)*)(</\1>\s*)?", re.DOTALL)


def remove_reasoning(
    text: str, prompt: str, *, is_separate: bool = False, is_cut: bool = False
) -> str:
    """Remove the reasoning that opens a reply. `is_separate`: the server has moved it already."""
    markers = list(_REASONING_MARKERS.items())
    if tag := _REASONING_TAG.search(text):
        markers.append((f"<{tag[1]}>", f"</{tag[1]}>"))
    body = _ROLE.sub("", text)
    for opening, closing in markers:
        if body.startswith(opening):
            rest = skip_blocks(body, opening, closing, prompt, is_cut=is_cut)
            return text if rest == body else unwrap_answer(rest, prompt)
    if (start := _ANSWER_START.match(body)) and start[1] not in prompt:
        return unwrap_answer(body, prompt)
    for opening, closing in markers:
        if is_separate or opening in prompt or closing in prompt:
            continue
        if end := find_unopened_end(text, opening, closing):
            return unwrap_answer(text[end:].lstrip(), prompt)
    return text


def skip_blocks(text: str, opening: str, closing: str, prompt: str, *, is_cut: bool) -> str:
    """Return what follows the leading blocks. A marker may also be what the answer is about."""
    is_subject = opening in prompt or closing in prompt
    if is_subject and re.match(r"<thought|<reasoning|Here ", opening, re.IGNORECASE):
        return text  # plain words, which a sender may ask for as a format
    marker = re.escape(closing)
    while text.startswith(opening):
        begins_sentence = text.startswith(" ", len(opening))
        end = re.search(f"(?<!`){marker}|{marker}(?!`)", text)
        if not end:
            is_prose = opening.endswith(":") or (begins_sentence and (is_subject or not is_cut))
            return text if is_prose else ""
        if is_subject and begins_sentence and text.startswith(" ", end.end()):
            break
        text = text[end.end() :].lstrip()
    return text


def find_unopened_end(text: str, opening: str, closing: str) -> int | None:
    """Return where the answer begins if the chat template has put `opening` into the prompt."""
    if closing not in text or closing.endswith(":"):
        return None
    # The marker ends a line or sentence, or touches a word. "Write </think> last" has none.
    marker = re.escape(closing)
    end = re.search(rf"(?m)(?:^|[.!?]) *{marker}|(?<=[^\s`\"'(*]){marker}|{marker}\n\n", text)
    if not end:
        return None
    before = text[: end.start()]
    last_line = before.rpartition("\n")[2]
    is_in_code_block = before.count("```") % 2 == 1
    is_in_code_span = last_line.count("`") % 2 == 1
    if is_in_code_block or is_in_code_span or opening.removesuffix(">") in before:
        return None
    return end.end()


def unwrap_answer(text: str, prompt: str) -> str:
    """Remove the markers that some reasoning models put around their answer."""
    if element := _ANSWER_ELEMENT.fullmatch(text):
        is_xml = element[2].lstrip().startswith("<") or "xml" in prompt.lower()
        if is_xml or f"<{element[1]}>" in prompt:
            return text
        return element[2].strip()
    return _ANSWER_END.sub("", _ANSWER_START.sub("", text)).rstrip()
