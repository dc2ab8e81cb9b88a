// tests/scripts/lint-languages runs this. TypeScript, which knows the names that a browser has, finds undefined ones.
module.exports = [require('@eslint/js').configs.recommended, { rules: { 'no-undef': 'off' } }];
