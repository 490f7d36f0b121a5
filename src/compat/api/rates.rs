//! The request limits under their name in release 0.1.0.

use semel_api::{admission::rate::RateLimiter, auth::Caller};
use semel_core::refusal::Refusal;
use semel_runtime::settings::RequestRates;

#[doc(hidden)]
#[deprecated(note = "a node applies its request limits itself")]
pub struct Rated(RateLimiter, RequestRates);

impl Rated {
    pub fn new(rates: RequestRates) -> Self {
        Self(RateLimiter::new(rates.flood()), rates)
    }

    pub fn admit(&self, caller: &Caller) -> Result<(), Refusal> {
        self.0.check_request(caller, self.1)
    }

    pub fn note(&self, caller: &Caller) {
        let _ = self.admit(caller);
    }
}

#[cfg(test)]
mod tests {
    use semel_core::refusal::Code;

    use super::*;

    /// Three of one tenant's, one of another's.
    fn callers() -> [Caller; 4] {
        let entry = |token: usize, tenant: &str| {
            format!("[[token]]\ntoken = \"{token:016}\"\ntenant = \"{tenant}\"\npermissions = [\"claim\"]\n")
        };
        let tenants = ["acme", "acme", "acme", "other"];
        let text: String = tenants.iter().enumerate().map(|(token, tenant)| entry(token, tenant)).collect();
        let file = semel_api::auth::TokenFile::parse(&text, 1).expect("a file");
        std::array::from_fn(|token| file.find(format!("{token:016}").as_bytes()).expect("its token").clone())
    }

    fn code(admitted: Result<(), Refusal>) -> Option<Code> {
        admitted.err().map(|refusal| {
            assert!(refusal.retry_after_ms.is_some_and(|ms| ms <= 1000), "{refusal:?}");
            refusal.code
        })
    }

    #[test]
    fn a_credential_beyond_its_rate_costs_no_other_one_anything() {
        let [one, two, three, other] = callers();
        let rated = Rated::new(RequestRates { token_per_s: Some(2), tenant_per_s: Some(5), flood_per_s: None });
        // Two at once, then none for half a second: far longer than this takes.
        for caller in [&one, &two] {
            let codes: Vec<_> = (0..20).map(|_| code(rated.admit(caller))).collect();
            assert_eq!(codes[..2], [None, None]);
            assert!(codes[2..].iter().filter(|code| **code == Some(Code::RateLimited)).count() > 15, "{codes:?}");
        }
        // Of their tenant's five, one is left.
        assert_eq!(code(rated.admit(&three)), None);
        assert_eq!(code(rated.admit(&three)), Some(Code::RateLimited));
        assert_eq!(code(rated.admit(&other)), None, "another tenant has its own");
        assert!((0..20).all(|_| rated.admit(&Caller::open()).is_ok()));
    }

    #[test]
    fn what_is_noted_takes_from_what_is_left() {
        let [one, two, ..] = callers();
        let rated = Rated::new(RequestRates { token_per_s: Some(2), tenant_per_s: Some(3), flood_per_s: None });
        (0..100).for_each(|_| rated.note(&one));
        assert_eq!(code(rated.admit(&one)), Some(Code::RateLimited));
        // What was beyond the credential's rate has cost its tenant nothing.
        assert_eq!(code(rated.admit(&two)), None);
    }

    #[test]
    fn without_a_bound_nothing_is_counted() {
        let [one, ..] = callers();
        let rated = Rated::new(RequestRates::default());
        assert!((0..1000).all(|_| rated.admit(&one).is_ok()));
    }
}
