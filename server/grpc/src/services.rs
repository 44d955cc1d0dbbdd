//! The full names of the services.

pub(crate) const PUBLISHER: &str = "sprawl.v1.PublisherService";
pub(crate) const CONSUMER: &str = "sprawl.v1.ConsumerService";
pub(crate) const TOPIC: &str = "sprawl.v1.TopicService";
pub(crate) const SUBSCRIPTION: &str = "sprawl.v1.SubscriptionService";
pub(crate) const GROUP: &str = "sprawl.v1.GroupService";
pub(crate) const CLUSTER: &str = "sprawl.v1.ClusterService";
pub(crate) const HEALTH: &str = "grpc.health.v1.Health";
pub(crate) const REFLECTION: &str = "grpc.reflection.v1.ServerReflection";
pub(crate) const REFLECTION_ALPHA: &str = "grpc.reflection.v1alpha.ServerReflection";

/// The services of the package `sprawl.v1`.
pub(crate) const OWN: [&str; 6] = [PUBLISHER, CONSUMER, TOPIC, SUBSCRIPTION, GROUP, CLUSTER];
