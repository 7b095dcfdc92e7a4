"""The input and output of the child process that polls for states. No I/O."""

from collections.abc import Sequence
from typing import NamedTuple

from corral.runner.follow.poll_messages import PollRequest
from corral.runner.forge.facts import Subject
from corral.runner.protocol.forge_route import ForgeRoute


class StateRequest(NamedTuple):
    poll: PollRequest
    since: str  # list what has changed from this time of the forge's on, unless it is empty
    unread: Sequence[Subject]  # to read one by one, as far as the requests last

    @property
    def route(self) -> ForgeRoute:
        return self.poll.route


class StateFindings(NamedTuple):
    subjects: Sequence[Subject] = ()  # the latest reading of each comes last
    since: str = ""  # for the next poll; empty if this one may have missed a change
