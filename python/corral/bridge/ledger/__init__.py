"""The PostgreSQL ledger: admission, jobs, leases and locks."""
