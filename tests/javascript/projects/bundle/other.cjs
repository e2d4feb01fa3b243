// A dependency that uses `require`, and so gets a second copy of the package.
module.exports = require("cqueue-client");
