PRAGMA journal_mode = WAL;

CREATE TABLE IF NOT EXISTS articles (
    name TEXT PRIMARY KEY,
    cents INTEGER NOT NULL,
    pieces INTEGER NOT NULL
) STRICT;

CREATE TABLE IF NOT EXISTS reserved (
    id TEXT NOT NULL,
    article TEXT NOT NULL,
    pieces INTEGER NOT NULL,
    cents INTEGER NOT NULL,
    PRIMARY KEY (id, article)
) STRICT;

CREATE TRIGGER IF NOT EXISTS reserve AFTER INSERT ON reserved BEGIN
    UPDATE articles SET pieces = pieces - new.pieces WHERE name = new.article;
END;
CREATE TRIGGER IF NOT EXISTS give_back AFTER DELETE ON reserved BEGIN
    UPDATE articles SET pieces = pieces + old.pieces WHERE name = old.article;
END;
