"""`corral.toml`, which describes a deployment of `corral up`."""
