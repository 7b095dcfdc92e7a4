"""Which values count as secrets, and what happens to a file that has one."""

import io
import tarfile

import pytest

from corral.core.wire import attachments
from corral.core.wire.attachments import Attachment
from corral.runner.protocol.messages import RunResult
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.outcome import redact_reply
from corral.runner.replies.redaction import Secrets

TOKEN = "a1B2c3D4e5F6g7H8i9J0k1L2"


@pytest.mark.parametrize(
    ("environment", "word", "is_secret"),
    [
        ({"URL": "postgres://postgres:postgres@db/shop"}, "postgres", False),
        ({"URL": "postgresql+asyncpg://app:postgresql@db"}, "postgresql", False),
        ({"URL": "amqp://rabbitmq:rabbitmq@mq:5672"}, "rabbitmq", False),
        ({"URL": "mysql://app:shop_dev2@db:3306/shop_dev2?ssl=0"}, "shop_dev2", False),
        ({"PGPASSWORD": "postgres", "URL": "postgres://a:postgres@db"}, "postgres", False),
        ({"POSTGRES_PASSWORD": "postgres", "POSTGRES_USER": "postgres"}, "postgres", False),
        ({"DSN": "host=db user=postgres password=postgres"}, "postgres", False),
        ({"URL": "postgres://postgres:postgres1@db/shop"}, "postgres1", True),
        ({"URL": f"smtp://{TOKEN}:{TOKEN}@mail"}, TOKEN, True),
    ],
)
@pytest.mark.parametrize("in_file", [False, True])
def test_a_password_that_is_also_a_name_is_no_secret(
    tmp_path, environment, word, is_secret, in_file
):
    (tmp_path / "env").write_text("".join(f"{k}={v}\n" for k, v in environment.items()))
    secrets = Secrets({}, [tmp_path / "env"]) if in_file else Secrets(environment)
    secrets.reload()
    assert secrets.redact_json(f"image: {word}") == f"image: {'[redacted]' if is_secret else word}"


def test_a_file_with_a_secret_is_withheld_and_the_others_are_unchanged():
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(tarfile.TarInfo(TOKEN))
    clean = Attachment("base64", b"image: postgres:16", "compose.yaml")
    field = attachments.encode([Attachment("base64", archive.getvalue(), "a.tar"), clean])
    secrets = Secrets({"API_KEY": TOKEN, "URL": "postgres://postgres:postgres@db"})
    result = RunResult("completed", b"Here.", "", True, field)
    result = redact_reply(OutputRules(False, 200), result, secrets)
    assert attachments.decode(result.attachments) == [clean]
    assert result.reply.startswith(b"Here.\n\n(`a.tar` was not sent: it contains one of")
