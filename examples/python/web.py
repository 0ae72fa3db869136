"""The shop behind FastAPI. Run it with `uvicorn web:app`, or `gunicorn -w 4 -k uvicorn_worker.UvicornWorker web:app`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import qmesh
from fastapi import FastAPI
from shop import Cart, Prices, Stock


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with qmesh.serve(Prices(), Cart, Stock):
        yield


app = FastAPI(lifespan=lifespan)
app.add_middleware(qmesh.ASGIMiddleware)


@app.post("/carts/{customer}/{sku}")
async def add(customer: str, sku: str) -> int:
    return await qmesh.client(Cart, key=customer).add(sku)
