//! Every route of the API. Under its path, a row reads `METHOD => handler, permission, action`.
//!
//! The action is the route's name in the audit log. Every route that changes something needs one,
//! except message traffic; logins, which the service records; and `/sql`, whose handler records the
//! statements that change a job.
//!
//! A route rejects any query parameter, unless `METHOD + query` leaves them to its handler.
//!
//! Lookups scan the table, so message traffic comes first.

use axum::routing::{MethodFilter, MethodRouter};
use sprawl_core::cluster::access::Action::{Consume, Manage, Publish};

use super::permissions::Permission::{
    Admin, AdminOrOwnUser, AuditLog, Authenticated, DescribeGroup, DescribeTopic, Group, Index,
    ManageOrOwn, Monitor, Public, PublishOrManage, Topic, Unsubscribe,
};
use super::{Resource, Route, on_without_query, openapi};
use crate::api::{
    ApiState, audit, auth, backups, clients, cluster, connectors, consequences, console, groups,
    insight, messages, mirrors, monitoring, mqtt, owners, quotas, registry, sse, store, streams,
    subscriptions, topics, ws,
};

/// Selects the function that adds a row's handler to its router.
macro_rules! on {
    (query) => {
        MethodRouter::<ApiState>::on
    };
    () => {
        on_without_query
    };
}

macro_rules! routes {
    ($($path:literal {
        $($method:ident $(+ $query:ident)? =>
            $($handler:ident)::+, $permission:expr, $action:expr;)+
    })+) => {
        pub(super) static RESOURCES: &[Resource] = &[$(Resource {
            path: $path,
            routes: &[$(Route {
                method: stringify!($method),
                permission: $permission,
                audit_action: $action,
            }),+],
            handlers: || {
                let router = MethodRouter::<ApiState>::new();
                $(let router = on!($($query)?)(router, MethodFilter::$method, $($handler)::+);)+
                router
            },
        }),+];

        /// The OpenAPI operations of all handlers, with their schemas.
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($($($handler)::+,)+)+))]
        pub(super) struct Operations;
    };
}

routes! {
    // Messages
    "/publish" {
        POST + query => messages::publish::publish, Topic(Publish), None;
    }
    "/publish/batch" {
        POST + query => messages::batch::publish_batch, Topic(Publish), None;
    }
    "/topics/{topic}/messages" {
        GET + query => messages::fetch::fetch, Topic(Consume), None;
        POST + query => messages::publish::publish_raw, Topic(Publish), None;
        DELETE + query => topics::config::purge, Topic(Manage), Some("topic.purge");
    }
    "/topics/{topic}/partitions/{partition}/append" {
        POST + query => messages::append::append, Topic(Publish), None;
    }
    "/topics/{topic}/routes" {
        GET => topics::routes::topic_routes, Topic(Publish), None;
    }
    "/topics/{topic}/search" {
        GET + query => messages::search::search_messages, Topic(Consume), None;
    }

    // Subscriptions
    "/subscribe" {
        POST => subscriptions::subscribe::subscribe, Group(Consume), Some("subscription.create");
    }
    "/subscriptions" {
        GET + query => subscriptions::list, Authenticated, None;
    }
    "/subscriptions/{id}" {
        GET => subscriptions::one, DescribeGroup, None;
        PATCH => subscriptions::update, Group(Manage), Some("subscription.update");
        DELETE => subscriptions::delete, Unsubscribe, Some("subscription.delete");
    }
    "/subscriptions/{id}/consequences" {
        GET => consequences::subscription_consequences, Unsubscribe, None;
    }
    "/subscriptions/{id}/messages" {
        GET + query => subscriptions::pull, Group(Consume), None;
    }
    "/subscriptions/{id}/stream" {
        GET + query => sse::stream, Group(Consume), None;
    }
    "/subscriptions/{id}/ws" {
        GET + query => ws::socket, Group(Consume), None;
    }
    "/subscriptions/{id}/ack" {
        POST => subscriptions::ack::acknowledge, Group(Consume), None;
    }
    "/subscriptions/{id}/nack" {
        POST => subscriptions::ack::give_back, Group(Consume), None;
    }
    "/subscriptions/{id}/release" {
        POST => subscriptions::ack::release, Group(Consume), None;
    }
    "/subscriptions/{id}/extend" {
        POST => subscriptions::ack::extend, Group(Consume), None;
    }
    "/subscriptions/{id}/heartbeat" {
        POST => subscriptions::member::heartbeat, Group(Consume), None;
    }
    "/subscriptions/{id}/seek" {
        POST => groups::offsets::seek, Group(Manage), Some("subscription.seek");
    }

    // Consumer groups and offsets
    "/consumer-groups" {
        GET => groups::list_groups, Authenticated, None;
        POST => groups::create_group, Group(Consume), Some("group.create");
    }
    "/consumer-groups/{id}" {
        GET => groups::get_group, DescribeGroup, None;
        PUT => groups::put_group, Group(Manage), Some("group.update");
        DELETE => groups::delete_group, Group(Manage), Some("group.delete");
    }
    "/consumer-groups/{id}/consequences" {
        GET + query => consequences::group_consequences, Group(Manage), None;
    }
    "/offsets" {
        GET + query => groups::offsets::list_offsets, Authenticated, None;
        POST => groups::offsets::commit_offset, Group(Consume), None;
    }
    "/offsets/{topic}/{group}" {
        GET => groups::offsets::get_offsets, DescribeGroup, None;
        PUT => groups::offsets::reset_offsets, Group(Manage), Some("offsets.reset");
    }

    // Topics
    "/topics" {
        GET + query => topics::list, Authenticated, None;
    }
    "/topics/{topic}" {
        GET => topics::one, DescribeTopic, None;
        PUT => topics::config::put, Topic(Manage), Some("topic.update");
        PATCH => topics::config::patch, Topic(Manage), Some("topic.update");
        DELETE => topics::config::delete, Topic(Manage), Some("topic.delete");
    }
    "/topics/{topic}/consequences" {
        GET + query => consequences::topic_consequences, Topic(Manage), None;
    }
    "/topics/{topic}/partitions/{partition}/split" {
        POST => topics::resize::split_partition, Topic(Manage), Some("topic.partitions.split");
    }
    "/topics/{topic}/partitions/{partition}/merge" {
        POST => topics::resize::merge_partition, Topic(Manage), Some("topic.partitions.merge");
    }
    "/topics/{topic}/redrive" {
        POST => messages::dead_letters::redrive, Topic(Manage), Some("topic.redrive");
    }

    // Connected clients
    "/clients" {
        GET + query => clients::list_clients, Monitor, None;
    }
    "/clients/{id}" {
        DELETE => clients::close_client, Admin, Some("client.close");
    }

    // MQTT
    "/mqtt/sessions" {
        GET + query => mqtt::list_mqtt_sessions, Monitor, None;
    }
    "/mqtt/sessions/{client_id}" {
        GET => mqtt::get_mqtt_session, Monitor, None;
        DELETE => mqtt::delete_mqtt_session, Admin, Some("mqtt.session.delete");
    }
    "/mqtt/retained" {
        GET + query => mqtt::list_mqtt_retained, Monitor, None;
        DELETE + query => mqtt::delete_mqtt_retained, Admin, Some("mqtt.retained.delete");
    }
    "/mqtt/retained/message" {
        GET + query => mqtt::get_mqtt_retained, Topic(Consume), None;
    }

    // Streaming SQL
    "/owners" {
        GET + query => owners::list_owners, Authenticated, None;
    }
    "/sql" {
        POST => streams::sql::run_sql, Authenticated, None;
    }
    "/jobs" {
        GET => streams::jobs::list_jobs, Authenticated, None;
    }
    "/jobs/{name}" {
        GET => streams::jobs::get_job, DescribeTopic, None;
        DELETE => streams::jobs::drop_job, ManageOrOwn, Some("job.delete");
    }
    "/jobs/{name}/pause" {
        POST => streams::jobs::pause_job, ManageOrOwn, Some("job.pause");
    }
    "/jobs/{name}/take-ownership" {
        POST => streams::jobs::take_job, Topic(Manage), Some("job.take_ownership");
    }
    "/jobs/{name}/resume" {
        POST => streams::jobs::resume_job, Topic(Manage), Some("job.resume");
    }
    "/tables/{name}/rows" {
        GET + query => streams::tables::table_rows, Topic(Consume), None;
    }
    "/functions" {
        GET => streams::functions::list_functions, Monitor, None;
    }
    "/functions/{name}" {
        GET => streams::functions::get_function, Monitor, None;
        PUT => streams::functions::put_function, Admin, Some("function.update");
        DELETE => streams::functions::delete_function, Admin, Some("function.delete");
    }

    // Schema registry
    "/registry/" {
        GET + query => registry::search::get_registry, Authenticated, None;
    }
    "/registry/schemas" {
        GET + query => registry::search::list_schemas, Authenticated, None;
    }
    "/registry/schemas/guids/{guid}" {
        GET + query => registry::search::get_schema_by_guid, DescribeTopic, None;
    }
    "/registry/subjects/{subject}/metadata" {
        GET + query => registry::search::get_version_by_metadata, DescribeTopic, None;
    }
    "/registry/schemas/types" {
        GET + query => registry::ids::list_schema_types, Authenticated, None;
    }
    "/registry/schemas/ids/{id}" {
        GET + query => registry::ids::get_schema, DescribeTopic, None;
    }
    "/registry/schemas/ids/{id}/schema" {
        GET + query => registry::ids::get_schema_text, DescribeTopic, None;
    }
    "/registry/schemas/ids/{id}/subjects" {
        GET + query => registry::ids::list_schema_subjects, DescribeTopic, None;
    }
    "/registry/schemas/ids/{id}/versions" {
        GET + query => registry::ids::list_schema_versions, DescribeTopic, None;
    }
    "/registry/schemas/ids/{id}/encode" {
        POST + query => registry::encode::encode_payload, DescribeTopic, None;
    }
    "/registry/subjects" {
        GET + query => registry::subjects::list_subjects, Authenticated, None;
    }
    "/registry/subjects/{subject}" {
        POST + query => registry::subjects::look_up_schema, DescribeTopic, None;
        DELETE + query => registry::subjects::delete_subject, Topic(Manage), Some("subject.delete");
    }
    "/registry/subjects/{subject}/consequences" {
        GET + query => registry::subjects::subject_consequences, Topic(Manage), None;
    }
    "/registry/subjects/{subject}/versions" {
        GET + query => registry::versions::list_subject_versions, DescribeTopic, None;
        POST + query => registry::versions::register_schema, PublishOrManage, Some("schema.create");
    }
    "/registry/subjects/{subject}/versions/{version}" {
        GET + query => registry::versions::get_subject_version, DescribeTopic, None;
        DELETE + query => registry::versions::delete_subject_version,
            Topic(Manage), Some("schema.delete");
    }
    "/registry/subjects/{subject}/versions/{version}/schema" {
        GET + query => registry::versions::get_subject_version_text, DescribeTopic, None;
    }
    "/registry/subjects/{subject}/versions/{version}/referencedby" {
        GET + query => registry::versions::list_referring_schemas, DescribeTopic, None;
    }
    "/registry/compatibility/subjects/{subject}/versions" {
        POST + query => registry::compatibility::check_subject, DescribeTopic, None;
    }
    "/registry/compatibility/subjects/{subject}/versions/{version}" {
        POST + query => registry::compatibility::check_subject_version, DescribeTopic, None;
    }
    "/registry/config" {
        GET + query => registry::settings::get_registry_config, Authenticated, None;
        PUT + query => registry::settings::put_registry_config,
            Admin, Some("registry.config.update");
        DELETE + query => registry::settings::delete_registry_config,
            Admin, Some("registry.config.delete");
    }
    "/registry/config/{subject}" {
        GET + query => registry::settings::get_subject_config, DescribeTopic, None;
        PUT + query => registry::settings::put_subject_config, Topic(Manage),
            Some("registry.config.update");
        DELETE + query => registry::settings::delete_subject_config, Topic(Manage),
            Some("registry.config.delete");
    }
    "/registry/mode" {
        GET + query => registry::settings::get_registry_mode, Authenticated, None;
        PUT + query => registry::settings::put_registry_mode, Admin, Some("registry.mode.update");
    }
    "/registry/mode/{subject}" {
        GET + query => registry::settings::get_subject_mode, DescribeTopic, None;
        PUT + query => registry::settings::put_subject_mode,
            Topic(Manage), Some("registry.mode.update");
        DELETE + query => registry::settings::delete_subject_mode, Topic(Manage),
            Some("registry.mode.delete");
    }

    // Connectors
    "/connectors" {
        GET => connectors::list_connectors, Authenticated, None;
        POST => connectors::create_connector, Admin, Some("connector.create");
    }
    "/connectors/{name}" {
        GET => connectors::get_connector, DescribeTopic, None;
        PATCH => connectors::edit_connector, Admin, Some("connector.update");
        DELETE + query => connectors::delete_connector, Admin, Some("connector.delete");
    }
    "/connectors/{name}/pause" {
        POST => connectors::pause_connector, Admin, Some("connector.pause");
    }
    "/connectors/{name}/take-ownership" {
        POST => connectors::take_connector, Admin, Some("connector.take_ownership");
    }
    "/connectors/{name}/resume" {
        POST => connectors::resume_connector, Admin, Some("connector.resume");
    }

    // Mirrors
    "/mirrors" {
        GET => mirrors::list_mirrors, Monitor, None;
        POST => mirrors::create_mirror, Admin, Some("mirror.create");
    }
    "/mirrors/{name}" {
        GET => mirrors::get_mirror, Monitor, None;
        PATCH => mirrors::update_mirror, Admin, Some("mirror.update");
        DELETE + query => mirrors::delete_mirror, Admin, Some("mirror.delete");
    }
    "/mirrors/{name}/pause" {
        POST => mirrors::pause_mirror, Admin, Some("mirror.pause");
    }
    "/mirrors/{name}/take-ownership" {
        POST => mirrors::take_mirror, Admin, Some("mirror.take_ownership");
    }
    "/mirrors/{name}/resume" {
        POST => mirrors::resume_mirror, Admin, Some("mirror.resume");
    }
    "/mirrors/{name}/promote" {
        POST => mirrors::promote_mirror, Admin, Some("mirror.promote");
    }
    "/mirrors/{name}/failback" {
        POST => mirrors::fail_back, Admin, Some("mirror.failback");
    }
    "/mirror-source" {
        POST => mirrors::answer_mirror, Topic(Consume), None;
    }
    "/mirror-source/seal" {
        POST => mirrors::seal_topics, Topic(Manage), Some("topic.seal");
    }

    // Health and metrics
    "/health/live" {
        GET => monitoring::health::live, Public, None;
    }
    "/health/ready" {
        GET => monitoring::health::ready, Public, None;
    }
    "/health/check" {
        GET => monitoring::health::load_balancer_check, Public, None;
    }
    "/health" {
        GET => monitoring::health::health, Monitor, None;
    }
    "/healthz" {
        GET => monitoring::health::healthz, Monitor, None;
    }
    "/health/membership" {
        GET => cluster::membership::membership, Monitor, None;
    }
    "/health/metrics" {
        GET + query => monitoring::history::cluster_metrics, Monitor, None;
    }
    "/rates" {
        GET + query => monitoring::rates::visible_rates, Authenticated, None;
    }
    "/metrics" {
        GET + query => monitoring::metrics::metrics, Monitor, None;
    }

    // Cluster
    "/status" {
        GET => cluster::status::status, Monitor, None;
    }
    "/status/config" {
        GET => cluster::config::start_options, Monitor, None;
    }
    "/dht" {
        GET + query => cluster::dht::dht, Monitor, None;
    }
    "/cluster/status" {
        GET => cluster::status, Monitor, None;
    }
    "/cluster/leave" {
        POST + query => cluster::admin::leave, Admin, Some("cluster.leave");
    }
    "/cluster/nodes/{id}/decommission" {
        POST + query => cluster::admin::decommission, Admin, Some("cluster.nodes.decommission");
    }
    "/cluster/rebalance" {
        POST + query => cluster::admin::rebalance, Admin, Some("cluster.rebalance");
    }
    "/cluster/defaults" {
        GET => cluster::defaults::get_defaults, Monitor, None;
        PATCH => cluster::defaults::update_defaults, Admin, Some("defaults.update");
    }
    "/cluster/placement" {
        GET + query => cluster::placement::get_placement, Monitor, None;
        PATCH => cluster::placement::update_placement, Admin, Some("placement.update");
    }

    // Storage
    "/store" {
        GET => store::store, Monitor, None;
    }
    "/store/compact" {
        POST => store::compact, Admin, Some("store.compact");
    }
    "/store/damage" {
        GET => store::repair::list_damage, Monitor, None;
    }
    "/store/scrub" {
        POST => store::repair::scrub, Admin, Some("store.scrub");
    }
    "/store/salvage" {
        POST => store::repair::salvage, Admin, Some("store.salvage");
    }
    "/store/tiers" {
        GET => store::tiers::tiers, Monitor, None;
        POST => store::tiers::pin, Topic(Manage), Some("store.tiers");
    }
    "/store/archives" {
        GET => store::archives::archives, Monitor, None;
    }
    "/store/archives/adopt" {
        POST => store::archives::adopt, Admin, Some("store.archives.adopt");
    }
    "/store/archives/restore" {
        POST => store::archives::restore, Admin, Some("store.archives.restore");
    }
    "/store/archives/restore-access" {
        POST => store::access::restore_access, Admin, Some("store.archives.restore-access");
    }
    "/store/archives/restore-catalog" {
        POST => store::catalog::restore_catalog, Admin, Some("store.archives.restore-catalog");
    }
    "/store/archives/plan-restore" {
        POST => backups::plan_restore, Admin, None;
    }
    "/store/archives/copy-status" {
        POST => store::archives::copy_status, Admin, None;
    }
    "/store/archives/check" {
        POST => store::archives::check, Admin, Some("store.archives.check");
    }
    "/store/encryption" {
        GET => store::encryption::encryption_status, Monitor, None;
    }
    "/store/encryption/rotate" {
        POST => store::encryption::rotate_encryption_keys, Admin, Some("store.encryption.rotate");
    }

    // Backups
    "/backup" {
        POST => backups::back_up, Admin, Some("backup");
    }
    "/backups" {
        GET + query => backups::list_backups, Monitor, None;
        POST => backups::start_backup, Admin, Some("backup.create");
    }
    "/backups/{name}" {
        GET + query => backups::get_backup, Monitor, None;
        DELETE + query => backups::delete_backup, Admin, Some("backup.delete");
    }
    "/backups/{name}/verify" {
        POST + query => backups::verify_backup, Admin, Some("backup.verify");
    }
    "/backups/{name}/restore" {
        POST + query => backups::restore_backup, Admin, Some("backup.restore");
    }
    "/backup-operations" {
        GET => backups::list_backup_operations, Monitor, None;
    }
    "/backup-schedules" {
        GET => backups::list_backup_schedules, Monitor, None;
    }
    "/backup-schedules/{name}" {
        PUT => backups::put_backup_schedule, Admin, Some("backup.schedule.update");
        DELETE => backups::delete_backup_schedule, Admin, Some("backup.schedule.delete");
    }

    // Forecasts and advice
    "/ai" {
        GET => insight::insight_overview, Monitor, None;
    }
    "/ai/status" {
        GET => insight::insight_status, Monitor, None;
    }
    "/ai/predictions" {
        GET + query => insight::predictions, Monitor, None;
    }
    "/ai/anomalies" {
        GET => insight::anomalies, Monitor, None;
    }
    "/warnings" {
        GET => monitoring::warnings::list_warnings, Authenticated, None;
    }
    "/ai/recommendations" {
        GET => insight::recommendations, Monitor, None;
    }
    "/ai/train" {
        POST => insight::train, Admin, Some("ai.train");
    }
    "/ai/thresholds" {
        GET => insight::thresholds::get_thresholds, Monitor, None;
        PUT => insight::thresholds::put_thresholds, Admin, Some("thresholds.update");
    }
    "/ai/thresholds/reload" {
        POST => insight::thresholds::reload_thresholds, Admin, Some("ai.thresholds.reload");
    }

    // Credentials and roles
    "/auth/login" {
        POST => auth::session::login, Public, None;
    }
    "/auth/sso" {
        GET => auth::sign_on::list_sign_on, Public, None;
        POST => auth::sign_on::sign_on, Public, None;
    }
    "/auth/logout" {
        POST => auth::session::logout, Authenticated, Some("logout");
    }
    "/auth/whoami" {
        GET => auth::session::whoami, Authenticated, None;
    }
    "/auth/actions" {
        GET + query => auth::actions::allowed_actions, Authenticated, None;
    }
    "/auth/tokens" {
        GET => auth::tokens::list_tokens, Admin, None;
        POST => auth::tokens::create_token, Admin, Some("token.create");
    }
    "/auth/tokens/{id}" {
        GET => auth::tokens::get_token, Admin, None;
        PATCH => auth::tokens::update_token, Admin, Some("token.update");
        DELETE => auth::tokens::revoke_token, Admin, Some("token.delete");
    }
    "/auth/tokens/{id}/consequences" {
        GET => consequences::token_consequences, Admin, None;
    }
    "/auth/tokens/{id}/rotate" {
        POST => auth::tokens::rotate_token, Admin, Some("token.rotate");
    }
    "/auth/tokens/{id}/previous-secrets" {
        DELETE => auth::tokens::end_token_overlap, Admin, Some("token.overlap.end");
    }
    "/auth/users" {
        GET => auth::users::list_users, Admin, None;
        POST => auth::users::create_user, Admin, Some("user.create");
    }
    "/auth/users/{name}" {
        GET => auth::users::get_user, Admin, None;
        PATCH => auth::users::update_user, AdminOrOwnUser, Some("user.update");
        DELETE => auth::users::delete_user, Admin, Some("user.delete");
    }
    "/auth/users/{name}/consequences" {
        GET => consequences::user_consequences, Admin, None;
    }
    "/auth/roles" {
        GET => auth::roles::list_roles, Admin, None;
        POST => auth::roles::create_role, Admin, Some("role.create");
    }
    "/auth/roles/{name}" {
        GET => auth::roles::get_role, Admin, None;
        PUT => auth::roles::put_role, Admin, Some("role.update");
        DELETE => auth::roles::delete_role, Admin, Some("role.delete");
    }
    "/auth/roles/{name}/consequences" {
        GET => consequences::role_consequences, Admin, None;
    }
    "/auth/acls" {
        GET => auth::acls::list_acls, Admin, None;
    }

    // Quotas and the audit log
    "/quotas" {
        GET => quotas::list_quotas, Monitor, None;
        POST => quotas::create_quota, Admin, Some("quota.create");
    }
    "/quotas/{name}" {
        GET => quotas::get_quota, Monitor, None;
        PUT => quotas::put_quota, Admin, Some("quota.update");
        DELETE => quotas::delete_quota, Admin, Some("quota.delete");
    }
    "/audit" {
        GET + query => audit::search_audit, AuditLog, None;
    }

    // The index, the console and the OpenAPI document
    "/" {
        GET + query => openapi::index::index, Index, None;
    }
    "/console/{file}" {
        GET => console::console_file, Public, None;
    }
    "/openapi.json" {
        GET => openapi::openapi, Authenticated, None;
    }
}
