//! The result types of `conformance/endings.md`.

use semel::client::{StepError, Steps};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::orders::{Failure, failed};

macro_rules! shapes {
    ($($word:literal $Shape:ident { $($member:ident: $Type:ty),* })*) => {
        $(#[derive(PartialEq, Serialize, Deserialize)]
        struct $Shape { id: String, $($member: $Type),* })*

        /// Runs a `retry` step whose result has this shape, from JSON and to JSON.
        pub async fn read(
            steps: &Steps<Failure>,
            name: &str,
            shape: &str,
            json: impl Future<Output = Result<String, Failure>>,
        ) -> Result<String, StepError> {
            match shape {
                $($word => read_as::<$Shape>(steps, name, json).await,)*
                _ => panic!("unknown shape {shape}"),
            }
        }
    };
}

shapes! {
    "base" Base { cents: i64 }
    "optional" Optional { cents: i64, note: Option<String> }
    "required" Required { cents: i64, tax: i64 }
    "smaller" Smaller {}
    "renamed" Renamed { amount: Option<i64> }
    "retyped" Retyped { cents: Vec<String> }
}

async fn read_as<T: Serialize + DeserializeOwned + PartialEq>(
    steps: &Steps<Failure>,
    name: &str,
    json: impl Future<Output = Result<String, Failure>>,
) -> Result<String, StepError> {
    let decode = || async { serde_json::from_str::<T>(&json.await?).map_err(failed) };
    Ok(serde_json::to_string(&steps.retry(name, decode).await?).expect("a shape is JSON"))
}
