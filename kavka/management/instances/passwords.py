"""The change of the initial user's password by the instance's owner, who may have forgotten it."""

import asyncio
from typing import Final

from kavka.client.admin.users import ensure_passwords
from kavka.management.instances import client_settings, security
from kavka.management.instances.connection import connect_to_instance
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import Folder
from kavka.protocol.errors import KafkaError
from kavka.protocol.sasl.scram import MECHANISMS
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

_ITERATIONS: Final = 4096


def change(folder: Folder, password: str, person: str) -> None:
    """Set the password in the cluster and in the client files. Raises InstanceError. *Blocks.*"""
    instance = folder.read()
    user = instance.user
    assert user is not None
    security.check(security.Login(user, password))

    async def send() -> None:
        async with connect_to_instance(folder.path, instance) as cluster:
            await ensure_passwords(
                cluster, user, dict.fromkeys(MECHANISMS, (_ITERATIONS, password))
            )

    try:
        asyncio.run(send())
    except (KafkaError, BrokerUnavailable) as error:
        raise InstanceError(
            tr("Cannot reach %(name)s: %(error)s", name=instance.name, error=error)
        ) from None
    folder.home.note(person, instance.id, "password")
    client_settings.store_password(folder.path, instance, password)
