import causeway.v1.OperatorGrpc;
import causeway.v1.OperatorOuterClass.ListNodesRequest;
import io.grpc.Grpc;
import io.grpc.TlsChannelCredentials;
import java.io.File;
import java.io.IOException;
import java.util.concurrent.TimeUnit;

/** Prints the names of a fleet's nodes: Nodes HOST:PORT FLEET_CA_FILE KEY_FILE CERT_FILE */
public class Nodes {
    public static void main(String[] args) throws IOException {
        var secure = TlsChannelCredentials.newBuilder().trustManager(new File(args[1])).keyManager(new File(args[3]), new File(args[2]));
        var channel = Grpc.newChannelBuilder(args[0], secure.build()).overrideAuthority("node.causeway.internal").build();
        var operator = OperatorGrpc.newBlockingStub(channel).withDeadlineAfter(1, TimeUnit.MINUTES);
        for (var summary : operator.listNodes(ListNodesRequest.getDefaultInstance()).getNodesList()) {
            System.out.println(summary.getNode().getName());
        }
        channel.shutdownNow();
    }
}
