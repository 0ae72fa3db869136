// A grpc-js server with @grpc/reflection, whose only method returns its request. test_import_sources.py runs it:
// import_node_server.cjs PORT

const process = require("node:process");
const grpc = require("@grpc/grpc-js");
const { loadSync } = require("@grpc/proto-loader");
const { ReflectionService } = require("@grpc/reflection");

const definition = loadSync("diary.proto", { includeDirs: ["protos"] });
const server = new grpc.Server();
server.addService(definition["diary.v1.Diary"], {
  echo: (call, reply) => reply(null, call.request),
});
new ReflectionService(definition).addToServer(server);
server.bindAsync(`127.0.0.1:${process.argv[2]}`, grpc.ServerCredentials.createInsecure(), (error) => {
  if (error) throw error;
});
