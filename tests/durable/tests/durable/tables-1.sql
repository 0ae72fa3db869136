SELECT pg_catalog.set_config('search_path', '', false);
CREATE TABLE public.qmesh_entities (
    store bigint NOT NULL,
    key bytea NOT NULL,
    token bigint NOT NULL,
    claimed timestamp with time zone NOT NULL,
    record bytea,
    due bigint
)
WITH (fillfactor='70');
CREATE TABLE public.qmesh_replies (
    store bigint NOT NULL,
    key bytea NOT NULL,
    id bytea NOT NULL,
    expires bigint NOT NULL,
    reply bytea NOT NULL
);
CREATE TABLE public.qmesh_stores (
    service text NOT NULL,
    id bigint NOT NULL,
    format integer NOT NULL
);
INSERT INTO public.qmesh_entities VALUES (482805230939051929, '\x616461', -2781676104960972423, '2026-12-30 00:14:04.654579+00', '\x015634fb4924c3acfb84a776657273696f6e01a57374617465c40891a666696c6c6564a972656d696e6465727381a472696e6782a3647565cf000001a2c44c268ca86661696c7572657300a66f7574626f789183a26964bb316132633434626666376264363234613661633636336539643865a463616c6c88a773657276696365a9746573742e4c697374a66d6574686f64a6617070656e64a97369676e6174757265bb617070656e642876616c75653a2075333229202d3e207573697a65a36b6579a66f7574626f78ab69735f70726f746f627566c2a9617267756d656e7473c4029107a86d6574616461746180ab7472616365706172656e74d93730302d30316138323366363861323437396338356666666565366236323838336462612d643035383062663731656534656166302d3030ae726574726965735f6572726f7273c2', 1);
INSERT INTO public.qmesh_replies VALUES (482805230939051929, '\x616461', '\x6e6f64652f73616d706c65206b', 1798676044667, '\x530f385d97bef7ea00c0');
INSERT INTO public.qmesh_stores VALUES ('test.Sample', 482805230939051929, 1);
ALTER TABLE ONLY public.qmesh_entities
    ADD CONSTRAINT qmesh_entities_pkey PRIMARY KEY (store, key);
ALTER TABLE ONLY public.qmesh_replies
    ADD CONSTRAINT qmesh_replies_pkey PRIMARY KEY (store, key, id);
ALTER TABLE ONLY public.qmesh_stores
    ADD CONSTRAINT qmesh_stores_id_key UNIQUE (id);
ALTER TABLE ONLY public.qmesh_stores
    ADD CONSTRAINT qmesh_stores_pkey PRIMARY KEY (service);
CREATE INDEX qmesh_entities_due ON public.qmesh_entities USING btree (store, due, key) WHERE (due IS NOT NULL);
CREATE INDEX qmesh_replies_expires ON public.qmesh_replies USING btree (store, expires);
ALTER TABLE ONLY public.qmesh_entities
    ADD CONSTRAINT qmesh_entities_store_fkey FOREIGN KEY (store) REFERENCES public.qmesh_stores(id);