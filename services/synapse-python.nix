# The Python in which `corral up` and the demo start Synapse.
{ matrix-synapse-unwrapped, python3 }:
python3.withPackages (packages: [
  (packages.toPythonModule matrix-synapse-unwrapped)
  packages.psycopg2
])
