-- The index of durable entities. Triggers maintain it, so it also follows the writes of programs without indexes.
CREATE TABLE qmesh_terms (store bigint, term text COLLATE "C", key bytea, PRIMARY KEY (store, term, key));
-- The stores that have an index. Records that follow the key `after` may still be missing from it.
CREATE TABLE qmesh_indexed (store bigint PRIMARY KEY, after bytea);

CREATE OR REPLACE FUNCTION qmesh_terms_of(record bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN CASE WHEN record IS NULL THEN '' WHEN substr(record, 11, 8) <> E'\\xa57465726d73c600' THEN '#'
    ELSE replace(encode(substr(record, 22, ('x' || encode(substr(record, 19, 3), 'hex'))::bit(24)::integer), 'escape'),
        E'\\\\', E'\\') END;
END $$;

CREATE OR REPLACE FUNCTION qmesh_update_terms() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    old_terms text[] := string_to_array(qmesh_terms_of(OLD.record), E'\n');
    new_terms text[] := string_to_array(qmesh_terms_of(NEW.record), E'\n');
    one text;
BEGIN
    FOREACH one IN ARRAY old_terms LOOP
        CONTINUE WHEN one = ANY (new_terms);
        DELETE FROM qmesh_terms WHERE store = OLD.store AND term = one AND key = OLD.key;
    END LOOP;
    INSERT INTO qmesh_terms SELECT store, term, NEW.key FROM qmesh_indexed, unnest(new_terms) AS term
    WHERE store = NEW.store AND NEW.key <> '' AND term <> ALL (old_terms) ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;

CREATE TRIGGER qmesh_terms_inserted AFTER INSERT ON qmesh_entities FOR EACH ROW
    WHEN (NEW.record IS NOT NULL) EXECUTE FUNCTION qmesh_update_terms();
CREATE TRIGGER qmesh_terms_updated AFTER UPDATE OF record ON qmesh_entities FOR EACH ROW
    WHEN (qmesh_terms_of(OLD.record) <> qmesh_terms_of(NEW.record)) EXECUTE FUNCTION qmesh_update_terms();
CREATE TRIGGER qmesh_terms_deleted AFTER DELETE ON qmesh_entities FOR EACH ROW
    WHEN (OLD.record IS NOT NULL) EXECUTE FUNCTION qmesh_update_terms();
