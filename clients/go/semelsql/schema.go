package semelsql

// Schema creates the receipts table in PostgreSQL or SQLite. Run it once, or add it to your migrations.
const Schema = `CREATE TABLE IF NOT EXISTS semel_receipts (
  id          varchar(64) PRIMARY KEY,
  fence       bigint NOT NULL,
  fingerprint bytea,
  outcome     bytea,
  touched_at  timestamptz NOT NULL)`

// SchemaMySQL creates the receipts table in MySQL or MariaDB.
const SchemaMySQL = `CREATE TABLE IF NOT EXISTS semel_receipts (
  id          varchar(64) CHARACTER SET ascii COLLATE ascii_bin PRIMARY KEY,
  fence       bigint NOT NULL,
  fingerprint varbinary(32),
  outcome     longblob,
  touched_at  datetime(6) NOT NULL) ENGINE=InnoDB`
