//! Conversions between the fields of packets and the types of the service layer.

use std::num::NonZeroU32;

use bytes::Bytes;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{
    DisconnectReasonCode, LastWill, PublishProperties, RetainHandling, Subscribe,
};
use sprawl_core::tasks::mqtt::{MqttMessage, MqttTopic, Qos, SubscriptionOptions, is_well_formed};

use crate::service::session::protocol::{Delivery, FilterRequest, SendRetained};

/// Builds the message of a PUBLISH packet whose topic alias has been resolved.
pub(crate) fn message(
    topic: MqttTopic,
    publish: Publish,
    client: &str,
) -> Result<MqttMessage, DisconnectReasonCode> {
    let properties = publish.properties.unwrap_or_default();
    let user_texts = properties.user_properties.iter().flat_map(|(name, value)| [name, value]);
    let mut texts = user_texts.chain(&properties.content_type).chain(&properties.response_topic);
    if !is_well_formed(topic.as_str()) || !texts.all(|text| is_well_formed(text)) {
        return Err(DisconnectReasonCode::MalformedPacket);
    }
    let has_wildcard = properties.response_topic.as_ref().is_some_and(|to| to.contains(['+', '#']));
    if has_wildcard || !properties.subscription_ids.is_empty() {
        return Err(DisconnectReasonCode::ProtocolError);
    }
    let pairs = properties.user_properties.iter();
    Ok(MqttMessage {
        topic,
        // A slice would keep the connection's whole read buffer alive.
        payload: Bytes::copy_from_slice(&publish.payload),
        qos: qos(publish.qos),
        retain: publish.retain,
        publisher: Some(client.to_owned()),
        expiry_secs: properties.message_expiry_interval.map(NonZeroU32::get),
        is_utf8: properties.is_utf8_payload,
        content_type: properties.content_type.as_ref().map(ToString::to_string),
        response_topic: properties.response_topic.as_ref().map(ToString::to_string),
        user_properties: pairs.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        correlation_data: properties.correlation_data,
    })
}

/// Builds the message of a will, and its delay. Returns `None` if one of its strings is invalid.
pub(crate) fn will(will: LastWill, client: &str) -> Option<(MqttMessage, u32)> {
    let properties = Some(PublishProperties {
        correlation_data: will.correlation_data,
        message_expiry_interval: will.message_expiry_interval,
        content_type: will.content_type,
        user_properties: will.user_properties,
        is_utf8_payload: will.is_utf8_payload.unwrap_or_default(),
        response_topic: will.response_topic,
        ..PublishProperties::default()
    });
    let name = will.topic.parse().ok()?;
    let qos = will.qos;
    let retain = will.retain;
    let payload = will.message;
    let publish = Publish {
        dup: false,
        retain,
        qos,
        topic: will.topic,
        packet_id: None,
        payload,
        properties,
    };
    Some((message(name, publish, client).ok()?, will.will_delay_interval_sec.unwrap_or_default()))
}

/// Builds the PUBLISH packet of a delivery.
pub(crate) fn publish(delivery: Delivery) -> Publish {
    let Delivery { stored, options, packet_id, is_duplicate, expiry_secs } = delivery;
    let message = &stored.message;
    let pairs = stored.message.user_properties.iter();
    let properties = PublishProperties {
        topic_alias: None,
        correlation_data: message.correlation_data.clone(),
        message_expiry_interval: expiry_secs.and_then(NonZeroU32::new),
        content_type: message.content_type.as_deref().map(Into::into),
        user_properties: pairs
            .map(|(name, value)| (name.as_str().into(), value.as_str().into()))
            .collect(),
        is_utf8_payload: message.is_utf8,
        response_topic: message.response_topic.as_deref().map(Into::into),
        subscription_ids: options.identifiers.into_iter().filter_map(NonZeroU32::new).collect(),
    };
    Publish {
        dup: is_duplicate,
        retain: options.retain,
        qos: match options.qos {
            Qos::AtMostOnce => QoS::AtMostOnce,
            Qos::AtLeastOnce => QoS::AtLeastOnce,
            Qos::ExactlyOnce => QoS::ExactlyOnce,
        },
        topic: message.topic.as_str().into(),
        packet_id,
        payload: message.payload.clone(),
        properties: Some(properties),
    }
}

/// Returns the filters of a SUBSCRIBE packet.
pub(crate) fn filters(subscribe: &Subscribe) -> Result<Vec<FilterRequest>, DisconnectReasonCode> {
    let all = &subscribe.topic_filters;
    if all.is_empty() || all.iter().any(|(text, one)| one.no_local && text.starts_with("$share/")) {
        return Err(DisconnectReasonCode::ProtocolError);
    }
    if !all.iter().all(|(text, _)| is_well_formed(text)) {
        return Err(DisconnectReasonCode::MalformedPacket);
    }
    let requests = all.iter().map(|(filter, options)| FilterRequest {
        filter: filter.to_string(),
        options: SubscriptionOptions {
            qos: qos(options.qos),
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            identifier: subscribe.id.map(NonZeroU32::get),
        },
        retained: match options.retain_handling {
            RetainHandling::AtSubscribe => SendRetained::Always,
            RetainHandling::AtSubscribeNew => SendRetained::IfNew,
            RetainHandling::NoAtSubscribe => SendRetained::Never,
        },
    });
    Ok(requests.collect())
}

fn qos(qos: QoS) -> Qos {
    match qos {
        QoS::AtMostOnce => Qos::AtMostOnce,
        QoS::AtLeastOnce => Qos::AtLeastOnce,
        QoS::ExactlyOnce => Qos::ExactlyOnce,
    }
}
