-- The index of durable entities. Triggers maintain it, so it also follows the writes of programs without indexes.
-- A store with an index has the term `~`, whose key is the last one that the first build has added, or 0xff at its end.
-- So nodes build the index again if this table is emptied.
CREATE TABLE qmesh_terms (store bigint, term text COLLATE "C", key bytea, PRIMARY KEY (store, term, key));

CREATE OR REPLACE FUNCTION qmesh_terms_of(record bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN CASE WHEN record IS NULL THEN '' WHEN substr(record, 11, 8) <> E'\\xa57465726d73c600' THEN '#'
    ELSE replace(encode(substr(record, 22, ('x' || encode(substr(record, 19, 3), 'hex'))::bit(24)::integer), 'escape'),
        E'\\\\', E'\\') END;
END $$;

CREATE OR REPLACE FUNCTION qmesh_update_terms() RETURNS trigger LANGUAGE plpgsql
SET enable_seqscan = off AS $$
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

-- By name, since `"$user"` in a search path would stand for the role that writes.
DO $$ BEGIN
    EXECUTE format('ALTER FUNCTION qmesh_update_terms() SET search_path = %I', current_schema());
END $$;

CREATE TRIGGER qmesh_terms_inserted AFTER INSERT ON qmesh_entities FOR EACH ROW
    WHEN (NEW.record IS NOT NULL) EXECUTE FUNCTION qmesh_update_terms();
CREATE TRIGGER qmesh_terms_updated AFTER UPDATE OF record ON qmesh_entities FOR EACH ROW
    WHEN (qmesh_terms_of(OLD.record) <> qmesh_terms_of(NEW.record)) EXECUTE FUNCTION qmesh_update_terms();
CREATE TRIGGER qmesh_terms_deleted AFTER DELETE ON qmesh_entities FOR EACH ROW
    WHEN (OLD.record IS NOT NULL) EXECUTE FUNCTION qmesh_update_terms();
