//! The table of methods. A method that is missing here is not served.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::call::{Call, Responses};
use crate::codec::{decode, encode};
use crate::error::CallResult;
use crate::requests::{RawRequest, RequestReader};
use crate::services::{
    CLUSTER, CONSUMER, GROUP, HEALTH, PUBLISHER, REFLECTION, REFLECTION_ALPHA, SUBSCRIPTION, TOPIC,
};
use crate::{
    cluster, consume, groups, health, publish, reflection, subscribe, subscriptions, topics,
};
use MethodClass::{Consume, Manage, Probe, Publish, Reflect};

/// The kind of a method, which decides on its authentication and limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MethodClass {
    /// A health check, which needs no credential.
    Probe,
    Reflect,
    Publish,
    Consume,
    Manage,
}

pub(crate) type StreamingHandler =
    fn(Call, RequestReader, Responses) -> BoxFuture<'static, CallResult<()>>;

#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Unary(fn(Call, RawRequest) -> BoxFuture<'static, CallResult<Bytes>>),
    Streaming(StreamingHandler),
}

/// The service, name, class and handler of a method.
pub(crate) type Method = (&'static str, &'static str, MethodClass, Handler);

/// Wraps a function from a decoded request to its response.
macro_rules! unary {
    ($function:path) => {
        Handler::Unary(|call, request| {
            Box::pin(async move {
                // The whole request moves here, so that its bytes stay charged until the end.
                let request = request;
                Ok(encode(&$function(&call, decode(&request.bytes)?).await?))
            })
        })
    };
}

/// Wraps a function that decodes its request itself, once it has checked its size.
macro_rules! raw {
    ($function:path) => {
        Handler::Unary(|call, request| Box::pin($function(call, request)))
    };
}

macro_rules! streaming {
    ($function:path) => {
        Handler::Streaming(|call, requests, responses| {
            Box::pin($function(call, requests, responses))
        })
    };
}

static METHODS: &[Method] = &[
    (PUBLISHER, "Publish", Publish, raw!(publish::single)),
    (PUBLISHER, "PublishBatch", Publish, raw!(publish::batch)),
    (PUBLISHER, "PublishStream", Publish, streaming!(publish::stream)),
    (CONSUMER, "Subscribe", Consume, streaming!(subscribe::subscribe)),
    (CONSUMER, "Pull", Consume, unary!(consume::pull)),
    (CONSUMER, "Ack", Consume, unary!(consume::ack)),
    (CONSUMER, "Nack", Consume, unary!(consume::nack)),
    (CONSUMER, "Release", Consume, unary!(consume::release)),
    (CONSUMER, "Extend", Consume, unary!(consume::extend)),
    (CONSUMER, "Fetch", Consume, unary!(consume::fetch)),
    (TOPIC, "PutTopic", Manage, unary!(topics::put)),
    (TOPIC, "UpdateTopic", Manage, unary!(topics::update)),
    (TOPIC, "GetTopic", Manage, unary!(topics::get)),
    (TOPIC, "ListTopics", Manage, unary!(topics::list)),
    (TOPIC, "PurgeTopic", Manage, unary!(topics::purge)),
    (TOPIC, "DeleteTopic", Manage, unary!(topics::delete)),
    (SUBSCRIPTION, "CreateSubscription", Manage, unary!(subscriptions::create)),
    (SUBSCRIPTION, "UpdateSubscription", Manage, unary!(subscriptions::update)),
    (SUBSCRIPTION, "GetSubscription", Manage, unary!(subscriptions::get)),
    (SUBSCRIPTION, "ListSubscriptions", Manage, unary!(subscriptions::list)),
    (SUBSCRIPTION, "DeleteSubscription", Manage, unary!(subscriptions::delete)),
    (SUBSCRIPTION, "ListOffsets", Manage, unary!(subscriptions::list_offsets)),
    (SUBSCRIPTION, "Seek", Manage, unary!(subscriptions::seek)),
    (GROUP, "CreateGroup", Manage, unary!(groups::create)),
    (GROUP, "PutGroup", Manage, unary!(groups::put)),
    (GROUP, "GetGroup", Manage, unary!(groups::get)),
    (GROUP, "ListGroups", Manage, unary!(groups::list)),
    (GROUP, "DeleteGroup", Manage, unary!(groups::delete)),
    (GROUP, "JoinGroup", Manage, unary!(groups::join)),
    (GROUP, "Heartbeat", Manage, unary!(groups::heartbeat)),
    (GROUP, "LeaveGroup", Manage, unary!(groups::leave)),
    (CLUSTER, "GetClusterStatus", Manage, unary!(cluster::status)),
    (HEALTH, "Check", Probe, unary!(health::check)),
    (HEALTH, "Watch", Probe, streaming!(health::watch)),
    (REFLECTION, "ServerReflectionInfo", Reflect, streaming!(reflection::reflect)),
    (REFLECTION_ALPHA, "ServerReflectionInfo", Reflect, streaming!(reflection::reflect)),
];

/// Finds the method of a path of the form `/SERVICE/METHOD`.
pub(crate) fn find(path: &str) -> Option<Method> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    METHODS.iter().find(|method| method.1 == name && method.0 == service).copied()
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;
    use crate::services::OWN;

    #[test]
    fn table_matches_the_proto_files() {
        let set = FileDescriptorSet::decode(sprawl_proto::FILE_DESCRIPTOR_SET).expect("valid");
        let mut declared = 0;
        for service in set.file.iter().flat_map(|file| &file.service) {
            for method in &service.method {
                let path = format!("/sprawl.v1.{}/{}", service.name(), method.name());
                let (.., class, handler) = find(&path).unwrap_or_else(|| panic!("no {path}"));
                let is_streaming = matches!(handler, Handler::Streaming(_));
                assert_eq!(is_streaming, method.server_streaming(), "{path}");
                assert_ne!(class, Probe, "{path} needs a credential");
                declared += 1;
            }
        }
        assert_eq!(METHODS.iter().filter(|method| OWN.contains(&method.0)).count(), declared);
    }
}
