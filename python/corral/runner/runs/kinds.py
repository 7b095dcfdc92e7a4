"""Every kind of run. Importing this loads the ACP client, which only an ACP source needs."""

from corral.runner.runs.acp_run import AcpRun
from corral.runner.runs.diff_run import DiffRun
from corral.runner.runs.exec_run import EchoRun, ExecRun
from corral.runner.runs.handoff_run import HandoffRun
from corral.runner.runs.report_run import ReportRun
from corral.runner.runs.steering_run import SteeringRun
from corral.runner.runs.voice_run import VoiceRun
from corral.runner.runs.wake import TamqRun
from corral.runner.runs.work_run import WorkRun

Run = (
    ExecRun
    | TamqRun
    | EchoRun
    | AcpRun
    | VoiceRun
    | SteeringRun
    | DiffRun
    | WorkRun
    | HandoffRun
    | ReportRun
)
