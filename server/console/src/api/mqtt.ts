// The responses below /mqtt.

export interface MqttSubscription {
  filter: string;
  qos: number;
}

export interface MqttSession {
  client_id: string;
  connected: boolean;
  node: string | null;
  expiry: number;
  subscriptions: MqttSubscription[];
  queued: number;
  has_will: boolean;
  will_paused?: string;
}

export interface RetainedMessage {
  name: string;
  topic: string;
  qos: number;
  bytes: number;
  expires_at: string | null;
  maps_to?: string;
}

export interface RetainedPayload {
  payload?: string;
  payload_base64?: string;
  content_type: string | null;
  user_properties: [string, string][];
  stored_at: string;
}
