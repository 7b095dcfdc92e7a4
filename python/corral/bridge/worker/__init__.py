"""Job execution: submit to the agent, follow the task and post the reply.

    1. coordinator   claims as many jobs as `slots` allows
    2. dispatch      runs a job's state machine, which takes the next three steps
    3. sending       sends the job to its agent
    4. following     follows the agent's task until it ends
    5. reply         posts the result, and finishes the job

The steps share `job`, `posts`, `retries` and `spending`. `late_tasks` handles what an agent starts
by itself. The `issue_` modules are the worker's part in `bridge.issues`. `denials`
posts the notice of a job that never ran, worded with `hints`.
"""
