//! Kafka's byte rates for users. Each is an ordinary quota, named after its key and its user.

use std::collections::BTreeMap;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessRecord, Operation, Quota, QuotaLimits,
};
use sprawl_core::ids::NUMBER_MAX;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::quotas::KAFKA_QUOTAS;
use sprawl_server_service::{Caller, ServiceError};

use crate::Kafka;

/// Kafka's keys, in the order of [`KAFKA_QUOTAS`].
const KEYS: [&str; 2] = ["producer_byte_rate", "consumer_byte_rate"];

/// The keys and rates of each user. `None` stands for the default of all users.
pub(crate) type RatesByUser = BTreeMap<Option<String>, Vec<(&'static str, u64)>>;

impl Kafka {
    /// Returns the quotas that Kafka clients have set.
    pub(crate) async fn client_quotas(&self, caller: &Caller) -> Result<RatesByUser, ServiceError> {
        self.service.authorize(caller, Need::on_cluster(Operation::DescribeConfigs))?;
        self.service.catch_up_view().await;
        let mut all = RatesByUser::new();
        for quota in self.service.view().access().quotas.values() {
            let rates = [quota.limits.publish_byte_rate, quota.limits.consume_byte_rate];
            for ((prefix, key), rate) in KAFKA_QUOTAS.into_iter().zip(KEYS).zip(rates) {
                let rest = quota.name.as_str().strip_prefix(prefix);
                if let Some((rest, rate)) =
                    rest.filter(|it| it.is_empty() || it.starts_with('.')).zip(rate)
                {
                    all.entry(rest.get(1..).map(str::to_owned)).or_default().push((key, rate));
                }
            }
        }
        Ok(all)
    }

    /// Sets or removes rates of one user, or of the default. Changes nothing if one is invalid.
    pub(crate) async fn alter_client_quotas(
        &self,
        caller: &Caller,
        user: Option<&str>,
        changes: Vec<(&str, Option<f64>)>,
        validate_only: bool,
    ) -> Result<(), ServiceError> {
        let need = Need::on_cluster(Operation::AlterConfigs);
        self.service.authorize(caller, need)?;
        let mut edits = BTreeMap::new();
        for (key, rate) in changes {
            let (name, edit) = plan(user, key, rate)?;
            if edits.insert(name, edit).is_some() {
                return Err(ServiceError::invalid(key, "is given more than once"));
            }
        }
        if validate_only {
            return Ok(());
        }
        for (name, edit) in edits {
            let result =
                self.service.edit_if_allowed(caller, need, |_| Ok((edit.clone(), ()))).await;
            self.audit_change(
                caller,
                ("AlterClientQuotas", format!("quota {name}")),
                None,
                &result,
            );
            result?;
        }
        Ok(())
    }
}

fn plan(
    user: Option<&str>,
    key: &str,
    rate: Option<f64>,
) -> Result<(AccessName, AccessEdit), ServiceError> {
    let unknown =
        || ServiceError::invalid(key, format!("only {} are supported", KEYS.join(" and ")));
    let place = KEYS.iter().position(|own| *own == key).ok_or_else(unknown)?;
    let invalid = |error| ServiceError::invalid("user", error);
    let (name, principal) = match user.map(str::parse::<AccessName>).transpose().map_err(invalid)? {
        Some(user) => (format!("{}.{user}", KAFKA_QUOTAS[place]), format!("user:{user}")),
        None => (KAFKA_QUOTAS[place].to_owned(), "*".to_owned()),
    };
    let name: AccessName = name.parse().map_err(invalid)?;
    let Some(rate) = rate else {
        return Ok((name.clone(), AccessEdit::Remove(AccessKey::Quota(name))));
    };
    if !(1.0..=NUMBER_MAX as f64).contains(&rate) || rate.fract() > 0.0 {
        return Err(ServiceError::invalid(key, "must be a whole number of at least 1"));
    }
    let [publish_byte_rate, consume_byte_rate] =
        [0, 1].map(|own| (own == place).then_some(NUMBER_MAX.min(rate as u64)));
    let quota = Quota {
        name: name.clone(),
        principal: principal.parse().map_err(invalid)?,
        topics: vec![">".parse().expect("a valid pattern")],
        is_shared: false,
        limits: QuotaLimits { publish_byte_rate, consume_byte_rate, ..QuotaLimits::default() },
    };
    Ok((name, AccessRecord::Quota(quota).into()))
}
