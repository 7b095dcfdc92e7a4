-- Creates Synapse's database if it does not exist. psql variables: name, owner.
SELECT format(
    'CREATE DATABASE %I OWNER %I TEMPLATE template0 ENCODING ''UTF8'' LOCALE ''C''',
    :'name', :'owner'
)
WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \gexec
