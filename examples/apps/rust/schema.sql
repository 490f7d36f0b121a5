CREATE EXTENSION IF NOT EXISTS pgcrypto;
CREATE TABLE IF NOT EXISTS users (id bigserial PRIMARY KEY, name text UNIQUE NOT NULL, password text NOT NULL);
CREATE TABLE IF NOT EXISTS sessions (token text PRIMARY KEY DEFAULT gen_random_uuid(), user_id bigint NOT NULL REFERENCES users);
CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY, user_id bigint NOT NULL REFERENCES users, item text NOT NULL, cancelled boolean);
