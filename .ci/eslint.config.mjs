// For the console's scripts. The browser's globals are listed one by one, because some that it has, such as `name`,
// would hide a missing import.
const globals = [
  'AbortController', 'AbortSignal', 'Blob', 'CSS', 'CustomEvent', 'DecompressionStream', 'TextDecoder', 'TextEncoder', 'URL',
  'URLSearchParams', 'sessionStorage',
  'addEventListener', 'atob', 'btoa', 'clearTimeout', 'console', 'document', 'fetch', 'getSelection', 'history',
  'localStorage', 'location', 'navigator', 'queueMicrotask', 'requestAnimationFrame', 'scrollTo', 'setTimeout',
];

export default [{
  languageOptions: { globals: Object.fromEntries(globals.map((name) => [name, 'readonly'])) },
  rules: { 'no-undef': 'error', 'no-unused-vars': 'error' },
}];
