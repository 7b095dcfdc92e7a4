-- Creates a database if it does not exist. psql variables: name, owner.
-- template1 cannot be copied once the C library is newer than the cluster. template0 always can.
SELECT format(
    'CREATE DATABASE %I OWNER %I TEMPLATE template0 ENCODING ''UTF8'' LOCALE ''C'' %s',
    :'name', :'owner', CASE WHEN :SERVER_VERSION_NUM >= 150000 THEN 'LOCALE_PROVIDER libc' END
)
WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \gexec
