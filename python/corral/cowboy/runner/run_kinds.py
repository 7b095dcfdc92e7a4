"""Every kind of run. Importing this loads the ACP client, which only an ACP source needs."""

from corral.cowboy.runner.acp.diff_run import DiffRun
from corral.cowboy.runner.acp.run import AcpRun
from corral.cowboy.runner.acp.steering_run import SteeringRun
from corral.cowboy.runner.acp.work_run import WorkRun
from corral.cowboy.runner.handoff.run import HandoffRun
from corral.cowboy.runner.run import EchoRun, ExecRun
from corral.cowboy.runner.voice_run import VoiceRun
from corral.cowboy.runner.wake import TamqRun

Run = ExecRun | TamqRun | EchoRun | AcpRun | VoiceRun | SteeringRun | DiffRun | WorkRun | HandoffRun
