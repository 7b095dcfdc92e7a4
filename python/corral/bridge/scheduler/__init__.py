"""Run schedules: due instants, declared schedules, agents' requests and operators' commands."""
