"""Start and supervise Redis, PostgreSQL and Synapse as local processes."""
