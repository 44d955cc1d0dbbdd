// The responses below /registry.

export interface SchemaReference {
  name: string;
  subject: string;
  version: number;
}

export interface SchemaVersion {
  version: number;
  id: number;
  /** Absent for Avro. */
  schemaType?: string;
  schema: string;
  references?: SchemaReference[];
}

export interface RegistryConfig {
  compatibilityLevel: string;
}
