"""Calls the running shop without an event loop, as a Django view or a Celery task does."""

import qmesh
from shop import Cart, Prices

total = qmesh.wait(qmesh.client(Cart, key="ada").total())
print(f"ada: {total}")
for price in qmesh.iterate(qmesh.client(Prices).export()):
    print(f"{price.sku}: {price.cents}")
