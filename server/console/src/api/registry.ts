// The responses below /registry.

export interface SchemaReference {
  name: string;
  subject: string;
  version: number;
}

export interface SchemaVersion {
  version: number;
  id: number;
  guid: string;
  metadata?: { properties?: Record<string, string>; sensitive?: string[] };
  /** Absent for Avro. */
  schemaType?: string;
  schema: string;
  references?: SchemaReference[];
}

export interface RegistryConfig {
  compatibilityLevel: string;
}
