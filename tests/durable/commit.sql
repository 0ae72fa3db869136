-- For pgbench: updates 32 of 10,000 rows in one commit. Each of two clients has its own half of the rows.
\set first 5000 * :client_id + random(0, 4968)
UPDATE plain SET record = md5(random()::text)::bytea
WHERE key = ANY (ARRAY(SELECT generate_series(:first::integer, :first::integer + 31)::text::bytea));
