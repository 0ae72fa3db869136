"""What the tests with the Python client of NATS share."""

from nats.aio.client import Client

from e2e.support.waiting import PATIENCE

TOKEN = "5f1c0e7a9b3d4e2f8a6c"


async def confirm(client: Client) -> None:
    """Returns when the server has handled all commands of the client."""
    # The client writes a ping at once, ahead of the commands that it has buffered.
    await client.flush(PATIENCE)
    await client.flush(PATIENCE)
