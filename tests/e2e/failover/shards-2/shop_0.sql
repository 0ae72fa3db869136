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
INSERT INTO public.qmesh_entities VALUES (482934264192945192, '\x6b65792d30', 348232852688040912, '2027-01-04 13:45:31.794702+00', '\x01066c3bd63456320c84a57465726d73c600000013236272616e63680a6272616e63683d6d61696ea776657273696f6e01a57374617465c42484a563656e747301a8626f6f6b696e677301a66272616e6368a46d61696ea46e6f7465a0a86b65795f68617368cf819f6b51706f0178', NULL);
INSERT INTO public.qmesh_entities VALUES (482934264192945192, '\x6b65792d32', 348232852688040916, '2027-01-04 13:45:32.125998+00', '\x01eba160528ac9560884a57465726d73c600000013236272616e63680a6272616e63683d6d61696ea776657273696f6e01a57374617465c42484a563656e747303a8626f6f6b696e677301a66272616e6368a46d61696ea46e6f7465a0a86b65795f68617368cf59d506bf6d9c9524', NULL);
INSERT INTO public.qmesh_entities VALUES (482934264192945192, '\x6b65792d33', 348232852688040920, '2027-01-04 13:45:32.281003+00', '\x01192f07efef8ea74a84a57465726d73c600000013236272616e63680a6272616e63683d6d61696ea776657273696f6e01a57374617465c42484a563656e747304a8626f6f6b696e677301a66272616e6368a46d61696ea46e6f7465a0a86b65795f68617368cfaf14c38e673062d6', NULL);
INSERT INTO public.qmesh_format VALUES (2);
INSERT INTO public.qmesh_mailboxes VALUES ('qmesh store id', -5931443026972411020, 'infinity');
INSERT INTO public.qmesh_mailboxes VALUES ('qmesh owner {"mesh":"bank","roots":["lgrypwgxtoouk5bn"],"generation":1799070330076,"served":[29984505]}', 0, 'infinity');
INSERT INTO public.qmesh_mailboxes VALUES ('payments-1', -425318122839271066, '2027-01-04 13:45:30.302278+00');
INSERT INTO public.qmesh_mailboxes VALUES ('payments-2', -425318122839271066, '2027-01-04 13:45:30.310678+00');
INSERT INTO public.qmesh_mailboxes VALUES ('payments-3', -425318122839271066, '2027-01-04 13:45:30.318621+00');
INSERT INTO public.qmesh_mailboxes VALUES ('box-1', -425318122839271066, '2027-01-04 13:45:32.032605+00');
INSERT INTO public.qmesh_mailboxes VALUES ('box-2', -425318122839271066, '2027-01-04 13:45:32.191515+00');
INSERT INTO public.qmesh_mailboxes VALUES ('qmesh commits of -425318122839271066', 26, '2027-01-04 13:45:32.352222+00');
INSERT INTO public.qmesh_rows VALUES ('box-1', 1799070332038000, 112698586, '\x88a673656e646572aa636c69656e742f636c69a26964d9206439333662393837366666303464383639353966326431366565386663313139a26174cf000001a2e0f2b486a562797465735fa374746cce48190800a4656e6473cf000001a3290bbc86a373756dcecbe67560a5636865636bce4e227426', '\x82a7756e69785f6d73cf000001a2e0f2b480a76d65737361676583a9726563697069656e74a5626f782d31a26964d9206439333662393837366666303464383639353966326431366565386663313139a77061796c6f6164c40568656c6c6f');
INSERT INTO public.qmesh_rows VALUES ('box-2', 1799070332194000, 112698586, '\x88a673656e646572aa636c69656e742f636c69a26964d9206631356430393637653731323732636664613863363866636439306130383436a26174cf000001a2e0f2b522a562797465735fa374746cce48190800a4656e6473cf000001a3290bbd22a373756dcef1752079a5636865636bce879a7551', '\x82a7756e69785f6d73cf000001a2e0f2b51ea76d65737361676583a9726563697069656e74a5626f782d32a26964d9206631356430393637653731323732636664613863363866636439306130383436a77061796c6f6164c40568656c6c6f');
INSERT INTO public.qmesh_shard VALUES (-6321251412554519440, 0, '{10,8}');
INSERT INTO public.qmesh_stores VALUES ('replica.DocumentOwner', 482934264287461482, 2);
INSERT INTO public.qmesh_stores VALUES ('replica.MapOwner', 482934264292199727, 2);
INSERT INTO public.qmesh_stores VALUES ('owner of 482934264287461482: {"mesh":"bank","roots":["lgrypwgxtoouk5bn"]}', -482934264287461482, 2);
INSERT INTO public.qmesh_stores VALUES ('owner of 482934264292199727: {"mesh":"bank","roots":["lgrypwgxtoouk5bn"]}', -482934264292199727, 2);
INSERT INTO public.qmesh_stores VALUES ('bank.Account', 482934264192945192, 2);
INSERT INTO public.qmesh_stores VALUES ('bank.Pay', 482934264529446458, 2);
INSERT INTO public.qmesh_stores VALUES ('owner of 482934264529446458: {"mesh":"bank","roots":["lgrypwgxtoouk5bn"]}', -482934264529446458, 2);
INSERT INTO public.qmesh_stores VALUES ('owner of 482934264192945192: {"mesh":"bank","roots":["lgrypwgxtoouk5bn"],"generation":1799070331792,"served":[29984505]}', -482934264192945192, 2);
INSERT INTO public.qmesh_terms VALUES (482934264192945192, '~', '\xff');
INSERT INTO public.qmesh_terms VALUES (482934264529446458, '~', '\xff');
INSERT INTO public.qmesh_terms VALUES (482934264192945192, '#branch', '\x6b65792d30');
INSERT INTO public.qmesh_terms VALUES (482934264192945192, 'branch=main', '\x6b65792d30');
INSERT INTO public.qmesh_terms VALUES (482934264192945192, '#branch', '\x6b65792d32');
INSERT INTO public.qmesh_terms VALUES (482934264192945192, 'branch=main', '\x6b65792d32');
INSERT INTO public.qmesh_terms VALUES (482934264192945192, '#branch', '\x6b65792d33');
INSERT INTO public.qmesh_terms VALUES (482934264192945192, 'branch=main', '\x6b65792d33');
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
