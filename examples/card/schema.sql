CREATE TABLE orders (
    number bigserial PRIMARY KEY,
    cents integer NOT NULL,
    declines integer NOT NULL DEFAULT 0,
    payment_intent text
);
