// A node that has `[dashboard]` in its configuration serves this module with those settings instead.

export const signInSettings = null;
