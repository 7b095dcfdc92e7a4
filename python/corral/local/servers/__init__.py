"""Start and supervise Redis, PostgreSQL and Synapse as local processes.

`redis`, `postgres` and `synapse` each find and run one server. `supervisor` starts a deployment's
processes and restarts those that exit, and `tether` makes them die with it. `redis_client` and
`matrix_client` talk to the servers. All waiting goes through `wait`.
"""
