"""End the pauses that a test has injected."""

from corral.local.servers.supervisor import Supervisor


def resume_all(supervisor: Supervisor) -> None:
    """Resume every paused process."""
    for name, service in supervisor.services.items():
        if service.paused and service.running:
            supervisor.resume(name)
