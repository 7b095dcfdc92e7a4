"""The Sentinel, TLS and replication settings that cowboy and the gateway share."""

from dataclasses import replace
from pathlib import Path

from pydantic import Field, SecretStr

from corral.core.errors import ConfigError
from corral.core.redis import urls
from corral.core.redis.urls import RedisEndpoint
from corral.core.settings import ServiceSettings


class RedisSettings(ServiceSettings):
    """Base class for the settings of a service that connects to Redis."""

    redis_sentinel_username: str | None = Field(
        default=None, min_length=1, description="ACL user on the Sentinels, if they require one."
    )
    redis_sentinel_password: SecretStr | None = Field(
        default=None, description="Password for the Sentinels, if they require one."
    )
    redis_ca_file: Path | None = Field(
        default=None, description="PEM file of CAs to trust for Redis. Unset: the system's CAs."
    )
    redis_cert_file: Path | None = Field(
        default=None, description="PEM client certificate to present to Redis and the Sentinels."
    )
    redis_key_file: Path | None = Field(
        default=None, description="Unencrypted PEM key, unless `redis_cert_file` contains it."
    )
    redis_min_replicas: int = Field(
        default=0, ge=0, le=16, description="Replicas that must confirm a write. 0: do not wait."
    )
    # The upper limit is below the services' response timeouts.
    redis_replica_timeout_ms: int = Field(
        default=urls.REPLICA_TIMEOUT_MS,
        ge=100,
        le=4_000,
        description="Time to wait for the replicas before reconnecting and retrying.",
    )

    def endpoint_for(
        self, url: str, username: str, password: str | None = None, protocol: int = 3
    ) -> RedisEndpoint:
        """Combine a valid URL and a login with these settings. Raises `ConfigError`."""
        server = urls.parse(url)
        for key in ("redis_ca_file", "redis_cert_file", "redis_key_file"):
            if getattr(self, key) and not server.tls:
                raise ConfigError(
                    f"{key}: is set, but redis_url does not use TLS",
                    hint="start redis_url with rediss:// or rediss+sentinel://",
                )
        if self.redis_key_file and not self.redis_cert_file:
            raise ConfigError("redis_cert_file: is missing", hint="redis_key_file needs it")
        secret = self.redis_sentinel_password
        return replace(
            server,
            username=username,
            password=password,
            protocol=protocol,
            sentinel_username=self.redis_sentinel_username,
            sentinel_password=secret.get_secret_value() if secret else None,
            ca_file=self.redis_ca_file,
            cert_file=self.redis_cert_file,
            key_file=self.redis_key_file,
            min_replicas=self.redis_min_replicas,
            replica_timeout_ms=self.redis_replica_timeout_ms,
        )
