//! Describing and changing the byte rates of users and client ids.

use std::borrow::Cow;
use std::collections::BTreeMap;

use sprawl_core::cluster::access::{
    AccessEdit, AccessKey, AccessName, AccessRecord, Operation, Quota, QuotaLimits,
};
use sprawl_core::ids::NUMBER_MAX;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::quotas::kafka::{KafkaQuota, RATES};
use sprawl_server_service::{Caller, ServiceError};

use crate::Kafka;

/// The clients to which a quota applies. An empty name stands for the default.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QuotaEntity {
    pub(crate) user: Option<String>,
    pub(crate) client: Option<String>,
}

/// The keys and rates of each entity.
pub(crate) type RatesByEntity = BTreeMap<QuotaEntity, Vec<(&'static str, u64)>>;

impl Kafka {
    /// Returns the quotas that Kafka clients have set.
    pub(crate) async fn client_quotas(
        &self,
        caller: &Caller,
    ) -> Result<RatesByEntity, ServiceError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::DescribeConfigs))?;
        self.service.catch_up_view().await;
        let mut all = RatesByEntity::new();
        for quota in self.service.view().settings.access().quotas.values() {
            let rates = [quota.limits.publish_byte_rate, quota.limits.consume_byte_rate];
            let Some(kafka) = KafkaQuota::parse(quota.name.as_str()) else { continue };
            let Some(rate) = rates[kafka.rate] else { continue };
            let entity = QuotaEntity {
                user: kafka.user.map(Cow::into_owned),
                client: kafka.client.map(Cow::into_owned),
            };
            all.entry(entity).or_default().push((RATES[kafka.rate], rate));
        }
        Ok(all)
    }

    /// Sets or removes rates of one entity. Changes nothing if one is invalid.
    pub(crate) async fn alter_client_quotas(
        &self,
        caller: &Caller,
        entity: &QuotaEntity,
        changes: Vec<(&str, Option<f64>)>,
        validate_only: bool,
    ) -> Result<(), ServiceError> {
        let need = Need::on_cluster(Operation::AlterConfigs);
        self.service.access().authorize(caller, need)?;
        let mut edits = BTreeMap::new();
        for (key, rate) in changes {
            let (name, edit) = plan(entity, key, rate)?;
            if edits.insert(name, edit).is_some() {
                return Err(ServiceError::invalid(key, "is given more than once"));
            }
        }
        if validate_only {
            return Ok(());
        }
        for (name, edit) in edits {
            let result = self
                .service
                .authentication()
                .edit_if_allowed(caller, need, |_| Ok((edit.clone(), ())))
                .await;
            self.audit_change(caller, "AlterClientQuotas", format!("quota {name}"), None, &result);
            result?;
        }
        Ok(())
    }
}

fn plan(
    entity: &QuotaEntity,
    key: &str,
    rate: Option<f64>,
) -> Result<(AccessName, AccessEdit), ServiceError> {
    let unknown =
        || ServiceError::invalid(key, format!("only {} are supported", RATES.join(" and ")));
    let place = RATES.iter().position(|own| *own == key).ok_or_else(unknown)?;
    let user = entity.user.as_deref().map(Cow::Borrowed);
    let client = entity.client.as_deref().map(Cow::Borrowed);
    let kafka = KafkaQuota { rate: place, user, client };
    let Some(principal) = kafka.selector() else {
        return Err(ServiceError::invalid("user", "must be one NAME or KIND:NAME, and no group"));
    };
    let Ok(name) = kafka.name().parse::<AccessName>() else {
        return Err(ServiceError::invalid("entity", "the user and the client id are too long"));
    };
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
        principal,
        topics: vec![">".parse().expect("a valid pattern")],
        is_shared: entity.user.is_none(),
        limits: QuotaLimits { publish_byte_rate, consume_byte_rate, ..QuotaLimits::default() },
    };
    Ok((name, AccessRecord::Quota(quota).into()))
}
