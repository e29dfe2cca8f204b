// Usage: node readers.js MODULE ADDRESS TOPIC...
// Prints "topic offset value" for each record, until it is killed.
const [module_, address, ...topics] = process.argv.slice(2)
const { Kafka, logLevel } = require(module_)

const kafka = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING })
const consumer = kafka.consumer({ groupId: `js${process.pid}` })
const eachMessage = async ({ topic, message }) => console.log(`${topic} ${message.offset} ${message.value}`)
consumer.subscribe({ topics, fromBeginning: true }).then(() => consumer.run({ eachMessage }))
