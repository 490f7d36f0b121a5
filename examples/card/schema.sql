CREATE TABLE orders (
    number bigserial PRIMARY KEY,
    reference uuid NOT NULL UNIQUE,  -- the idempotency key at Stripe
    status text NOT NULL DEFAULT 'pending',
    cart jsonb,
    payment_intent text
);
