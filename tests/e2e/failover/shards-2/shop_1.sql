SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
CREATE FUNCTION public.qmesh_terms_of(record bytea) RETURNS text
    LANGUAGE plpgsql IMMUTABLE
    AS $$
BEGIN
    RETURN CASE WHEN record IS NULL THEN '' WHEN substr(record, 11, 8) <> E'\\xa57465726d73c600' THEN '#'
    ELSE replace(encode(substr(record, 22, ('x' || encode(substr(record, 19, 3), 'hex'))::bit(24)::integer), 'escape'),
        E'\\\\', E'\\') END;
END $$;
CREATE FUNCTION public.qmesh_update_terms() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET search_path TO 'public'
    AS $$
DECLARE
    old_terms text[] := string_to_array(qmesh_terms_of(OLD.record), E'\n');
    new_terms text[] := string_to_array(qmesh_terms_of(NEW.record), E'\n');
    one text;
BEGIN
    FOREACH one IN ARRAY old_terms LOOP
        CONTINUE WHEN one = ANY (new_terms);
        DELETE FROM qmesh_terms WHERE store = OLD.store AND term = one AND key = OLD.key;
    END LOOP;
    INSERT INTO qmesh_terms SELECT NEW.store, added, NEW.key FROM unnest(new_terms) AS added
    WHERE NEW.key <> '' AND added <> ALL (old_terms) AND EXISTS (SELECT FROM qmesh_terms WHERE store = NEW.store AND term = '~')
    ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE public.qmesh_entities (
    store bigint NOT NULL,
    key bytea NOT NULL,
    token bigint NOT NULL,
    claimed timestamp with time zone NOT NULL,
    record bytea,
    due bigint
)
WITH (fillfactor='70');
CREATE TABLE public.qmesh_entity_rows (
    store bigint NOT NULL,
    key bytea NOT NULL,
    id bytea NOT NULL,
    content bytea NOT NULL
)
WITH (fillfactor='70');
CREATE TABLE public.qmesh_format (
    version integer NOT NULL
);
CREATE TABLE public.qmesh_mailboxes (
    name text NOT NULL,
    holder bigint NOT NULL,
    since timestamp with time zone NOT NULL
);
CREATE TABLE public.qmesh_replies (
    store bigint NOT NULL,
    key bytea NOT NULL,
    id bytea NOT NULL,
    expires bigint NOT NULL,
    reply bytea NOT NULL
);
CREATE TABLE public.qmesh_rows (
    mailbox text NOT NULL,
    at bigint NOT NULL,
    origin integer NOT NULL,
    entry bytea NOT NULL,
    body bytea NOT NULL
);
CREATE TABLE public.qmesh_shard (
    id bigint NOT NULL,
    number integer NOT NULL,
    generations bigint[] NOT NULL
);
CREATE TABLE public.qmesh_stores (
    service text NOT NULL,
    id bigint NOT NULL,
    format integer NOT NULL
);
CREATE TABLE public.qmesh_terms (
    store bigint NOT NULL,
    term text NOT NULL COLLATE pg_catalog."C",
    key bytea NOT NULL
);
INSERT INTO public.qmesh_entities VALUES (482934264258310371, '\x6b65792d31', 4522958959091106109, '2027-01-04 13:45:31.959894+00', '\x01dfcf0f61769274dc84a57465726d73c600000013236272616e63680a6272616e63683d6d61696ea776657273696f6e01a57374617465c42484a563656e747302a8626f6f6b696e677301a66272616e6368a46d61696ea46e6f7465a0a86b65795f68617368cf2d29f1336b0229f9', NULL);
INSERT INTO public.qmesh_format VALUES (2);
INSERT INTO public.qmesh_mailboxes VALUES ('qmesh store id', -3029850710071914867, 'infinity');
INSERT INTO public.qmesh_mailboxes VALUES ('payments-0', 4691643898533383650, '2027-01-04 13:45:30.293378+00');
INSERT INTO public.qmesh_mailboxes VALUES ('box-0', 4691643898533383650, '2027-01-04 13:45:31.871012+00');
INSERT INTO public.qmesh_mailboxes VALUES ('box-3', 4691643898533383650, '2027-01-04 13:45:32.348287+00');
INSERT INTO public.qmesh_mailboxes VALUES ('qmesh commits of 4691643898533383650', 17, '2027-01-04 13:45:32.357218+00');
INSERT INTO public.qmesh_rows VALUES ('box-0', 1799070331873000, 112698586, '\x88a673656e646572aa636c69656e742f636c69a26964d9206136303163346536313037393164343865643637313366646133613037306130a26174cf000001a2e0f2b3e1a562797465735fa374746cce48190800a4656e6473cf000001a3290bbbe1a373756dce557fa632a5636865636bce2263848d', '\x82a7756e69785f6d73cf000001a2e0f2b3dea76d65737361676583a9726563697069656e74a5626f782d30a26964d9206136303163346536313037393164343865643637313366646133613037306130a77061796c6f6164c40568656c6c6f');
INSERT INTO public.qmesh_rows VALUES ('box-3', 1799070332351000, 112698586, '\x88a673656e646572aa636c69656e742f636c69a26964d9206164643539623462353133373965636261336261653961313966663261396432a26174cf000001a2e0f2b5bfa562797465735fa374746cce48190800a4656e6473cf000001a3290bbdbfa373756dce62d5cd88a5636865636bce73fb434b', '\x82a7756e69785f6d73cf000001a2e0f2b5bba76d65737361676583a9726563697069656e74a5626f782d33a26964d9206164643539623462353133373965636261336261653961313966663261396432a77061796c6f6164c40568656c6c6f');
INSERT INTO public.qmesh_shard VALUES (-6321251412554519440, 1, '{9,10}');
INSERT INTO public.qmesh_stores VALUES ('replica.DocumentOwner', 482934264318517599, 2);
INSERT INTO public.qmesh_stores VALUES ('replica.MapOwner', 482934264210519780, 2);
INSERT INTO public.qmesh_stores VALUES ('bank.Account', 482934264258310371, 2);
INSERT INTO public.qmesh_stores VALUES ('bank.Pay', 482934264470226756, 2);
INSERT INTO public.qmesh_terms VALUES (482934264258310371, '~', '\xff');
INSERT INTO public.qmesh_terms VALUES (482934264470226756, '~', '\xff');
INSERT INTO public.qmesh_terms VALUES (482934264258310371, '#branch', '\x6b65792d31');
INSERT INTO public.qmesh_terms VALUES (482934264258310371, 'branch=main', '\x6b65792d31');
ALTER TABLE ONLY public.qmesh_entities
    ADD CONSTRAINT qmesh_entities_pkey PRIMARY KEY (store, key);
ALTER TABLE ONLY public.qmesh_entity_rows
    ADD CONSTRAINT qmesh_entity_rows_pkey PRIMARY KEY (store, key, id);
ALTER TABLE ONLY public.qmesh_format
    ADD CONSTRAINT qmesh_format_pkey PRIMARY KEY (version);
ALTER TABLE ONLY public.qmesh_mailboxes
    ADD CONSTRAINT qmesh_mailboxes_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.qmesh_replies
    ADD CONSTRAINT qmesh_replies_pkey PRIMARY KEY (store, key, id);
ALTER TABLE ONLY public.qmesh_rows
    ADD CONSTRAINT qmesh_rows_pkey PRIMARY KEY (mailbox, at, origin);
ALTER TABLE ONLY public.qmesh_stores
    ADD CONSTRAINT qmesh_stores_id_key UNIQUE (id);
ALTER TABLE ONLY public.qmesh_stores
    ADD CONSTRAINT qmesh_stores_pkey PRIMARY KEY (service);
ALTER TABLE ONLY public.qmesh_terms
    ADD CONSTRAINT qmesh_terms_pkey PRIMARY KEY (store, term, key);
CREATE INDEX qmesh_entities_due ON public.qmesh_entities USING btree (store, due, key) WHERE (due IS NOT NULL);
CREATE INDEX qmesh_replies_expires ON public.qmesh_replies USING btree (store, expires);
CREATE TRIGGER qmesh_terms_deleted AFTER DELETE ON public.qmesh_entities FOR EACH ROW WHEN ((old.record IS NOT NULL)) EXECUTE FUNCTION public.qmesh_update_terms();
CREATE TRIGGER qmesh_terms_inserted AFTER INSERT ON public.qmesh_entities FOR EACH ROW WHEN ((new.record IS NOT NULL)) EXECUTE FUNCTION public.qmesh_update_terms();
CREATE TRIGGER qmesh_terms_updated AFTER UPDATE OF record ON public.qmesh_entities FOR EACH ROW WHEN ((public.qmesh_terms_of(old.record) <> public.qmesh_terms_of(new.record))) EXECUTE FUNCTION public.qmesh_update_terms();
ALTER TABLE ONLY public.qmesh_entities
    ADD CONSTRAINT qmesh_entities_store_fkey FOREIGN KEY (store) REFERENCES public.qmesh_stores(id);
