"""Job execution: submit to the agent, follow the task and post the reply."""
