CREATE TABLE orders (
    number bigserial PRIMARY KEY,
    state text NOT NULL DEFAULT 'open', -- or 'paid' or 'cancelled'
    cents integer NOT NULL,
    customer text, -- The id at Stripe, if the customer has one.
    declines integer NOT NULL DEFAULT 0,
    payment_intent text
);
