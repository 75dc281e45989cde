export const signInSettings: {
  issuer: string;
  client_id: string;
  scope: string;
  parameters: Record<string, string>;
} | null;
