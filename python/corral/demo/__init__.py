"""`corral demo`, and the parts of it that the crash tests use.

`scenarios` sends traffic to a local deployment and kills its processes. `checker` verifies the
result, and `report` shows it.
"""
